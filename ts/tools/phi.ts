import { above, atLeast, integer, object, wrongArgument } from '../common/check.js'
import { callAddon, HearsayError } from '../common/errors.js'
import { binding, type NativePhi, type PhiSettings } from '../native.js'
import { model } from '../options/check.js'
import type { PhiModel } from '../options/options.js'
import { LAST, phiOf } from './phi-tail.js'

const phiOptions = object({
  model,
  threshold: above(0),
  windowSize: integer(1, 65_536),
  minStdDevMs: atLeast(0),
  acceptablePauseMs: atLeast(0),
  firstHeartbeatEstimateMs: above(0),
})

/** Options of a {@link PhiAccrualDetector}. Times are milliseconds. */
export interface PhiOptions {
  /** Assumed distribution of the intervals between heartbeats; default `normal`. */
  model?: PhiModel | undefined
  /** Phi from which on `isAvailable` is false, > 0; default 8. */
  threshold?: number | undefined
  /** How many intervals between heartbeats are kept, 1..65536; default 1000. */
  windowSize?: number | undefined
  /** Least standard deviation that phi is computed with, >= 0; default 100. */
  minStdDevMs?: number | undefined
  /** Added to the mean interval, so that pauses of this length raise no suspicion, >= 0; default 0. */
  acceptablePauseMs?: number | undefined
  /** Interval that is assumed until there is a second heartbeat, > 0. Without it phi is 0 until then. */
  firstHeartbeatEstimateMs?: number | undefined
}

/** Heartbeats that a detector collects before it calls the addon, as a call costs as much as recording a dozen of them. */
const WAITING_MAX = 32
/** Memory shared with the addon, which reads heartbeats from it, and writes the new mean and deviation into it. */
const exchanged = new Float64Array(WAITING_MAX)

/**
 * A phi accrual failure detector (Hayashibara et al. 2004) for anything that sends heartbeats. The caller passes the time, by any
 * monotonic clock in milliseconds. phi = -log10 of the probability that the next heartbeat comes later than now.
 */
export class PhiAccrualDetector {
  readonly #native: NativePhi
  readonly #model: PhiModel
  readonly #threshold: number
  /** Last heartbeat, mean and deviation, in the order in which {@link phiOf} reads them. */
  readonly #fit = Float64Array.of(Number.NEGATIVE_INFINITY, Number.POSITIVE_INFINITY, 1)
  /** The first `#count` elements are heartbeats that the addon has not recorded yet. */
  readonly #waiting: number[] = []
  #count = 0

  /** Throws `ERR_HEARSAY_OPTION` with the option's name. */
  constructor(options?: PhiOptions) {
    const settings = phiOptions(options ?? {}, '') as PhiSettings
    this.#model = (settings.model ?? 'normal') as PhiModel
    this.#threshold = settings.threshold ?? 8
    this.#native = callAddon(binding(), (addon) => addon.NativePhi.create(settings))
  }

  /** Records a heartbeat. Throws `ERR_HEARSAY_TIME` for a time that is NaN, infinite or before the last heartbeat. */
  heartbeat(nowMs: number): void {
    const last = this.#count > 0 ? this.#waiting[this.#count - 1] : this.#fit[LAST]
    if (!(nowMs >= (last as number) && Number.isFinite(nowMs))) this.#refuse(nowMs)
    this.#waiting[this.#count++] = nowMs
    if (this.#count === WAITING_MAX) this.#record()
  }

  /** Gives the collected heartbeats to the addon, and takes the new mean and deviation from it. */
  #record(): void {
    const count = this.#count
    if (count === 0) return
    for (let i = 0; i < count; i++) exchanged[i] = this.#waiting[i] as number
    this.#count = 0
    this.#native.heartbeats(exchanged, count)
    for (let i = 0; i < this.#fit.length; i++) this.#fit[i] = exchanged[i] as number
  }

  /** Phi at this time; 0 before two heartbeats. Throws as {@link heartbeat}. */
  phi(nowMs: number): number {
    const fit = this.#fit
    if (this.#count > 0) this.#record()
    if (nowMs >= (fit[LAST] as number) && Number.isFinite(nowMs)) return phiOf(this.#model, fit, nowMs)
    return this.#refuse(nowMs)
  }

  /**
   * Phi of many detectors at the same time, in their order; quicker than a call for each. The result is written into `into`, or into a new
   * array if that is not given, and returned. Throws as {@link phi} for the first detector that refuses the time, and
   * `ERR_HEARSAY_ARGUMENT` if `into` is shorter than `detectors`.
   */
  static phiAll(detectors: readonly PhiAccrualDetector[], nowMs: number, into?: Float64Array): Float64Array {
    if (!Array.isArray(detectors)) throw wrongArgument('detectors', 'an array', detectors)
    const count = detectors.length
    const phis = into ?? new Float64Array(count)
    if (!(phis instanceof Float64Array && phis.length >= count)) {
      throw wrongArgument('into', `a Float64Array of at least ${count} numbers`, into)
    }
    for (let i = 0; i < count; i++) {
      const detector: unknown = detectors[i]
      if (typeof detector !== 'object' || detector === null || !(#native in detector)) {
        throw wrongArgument(`detectors[${i}]`, 'a PhiAccrualDetector', detector)
      }
      phis[i] = detector.phi(nowMs)
    }
    return phis
  }

  /** Whether phi is below the threshold. Throws as {@link heartbeat}. */
  isAvailable(nowMs: number): boolean {
    return this.phi(nowMs) < this.#threshold
  }

  /** Mean of the kept intervals in milliseconds, without the accepted pause; 0 while there are none. */
  get mean(): number {
    this.#record()
    return this.#native.mean
  }

  /** Population standard deviation of the kept intervals in milliseconds; it can be below `minStdDevMs`. */
  get stdDev(): number {
    this.#record()
    return this.#native.stdDev
  }

  /** Number of intervals that are kept. */
  get samples(): number {
    this.#record()
    return this.#native.samples
  }

  /** Throws the error with which the addon refuses a time. */
  #refuse(nowMs: number): never {
    if (typeof nowMs !== 'number') throw wrongArgument('nowMs', 'a number of milliseconds', nowMs)
    this.#record()
    callAddon(this.#native, (native) => native.phi(nowMs))
    throw new HearsayError('ERR_HEARSAY_INTERNAL', `the addon does not refuse the time ${nowMs}`)
  }
}
