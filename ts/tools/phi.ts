import { above, atLeast, integer, object, wrongArgument } from '../common/check.ts'
import { callAddon, HearsayError } from '../common/errors.ts'
import { binding, type NativePhi, type PhiSettings } from '../native.ts'
import { model } from '../options/check.ts'
import type { PhiModel } from '../options/options.ts'

const phiOptions = object({
  model,
  threshold: above(0),
  windowSize: integer(1, 65_536),
  minStdDevMs: atLeast(0),
  acceptablePauseMs: atLeast(0),
  firstHeartbeatEstimateMs: above(0),
})

/** Options of a {@link PhiAccrualDetector}. Durations are in milliseconds. */
export interface PhiOptions {
  /** The assumed distribution of heartbeat intervals. Default `'normal'`. */
  model?: PhiModel | undefined
  /** The phi at which `isAvailable` becomes `false`, above 0. Default 8. */
  threshold?: number | undefined
  /** The number of heartbeat intervals in the sliding window, 1 to 65,536. Default 1,000. */
  windowSize?: number | undefined
  /**
   * A lower bound for the standard deviation, so that very regular heartbeats do not make phi oversensitive.
   * Default 100.
   */
  minStdDevMs?: number | undefined
  /** Added to the mean interval, so that a pause of this length raises no suspicion. Default 0. */
  acceptablePauseMs?: number | undefined
  /**
   * The interval to assume until the second heartbeat, above 0. By default phi is 0 until then, but the model
   * `'pekko'` assumes 1,000.
   */
  firstHeartbeatEstimateMs?: number | undefined
}

/** Heartbeats of all detectors go to the addon in batches, because one call costs as much as several heartbeats. */
const HEARTBEAT_BATCH_SIZE = 256
/** Pairs of a detector's ID and a time. The addon has not recorded the first `batchedCount`. */
const batchedHeartbeats = new Float64Array(2 * HEARTBEAT_BATCH_SIZE)
/** Keeps the detectors of those pairs reachable, so that their IDs stay valid. */
const batchedDetectors = new Array<NativePhi | undefined>(HEARTBEAT_BATCH_SIZE)
let batchedCount = 0

function flushHeartbeats(): void {
  const count = batchedCount
  if (count === 0) return
  batchedCount = 0
  binding().NativePhi.heartbeats(batchedHeartbeats, count)
  for (let i = 0; i < count; i++) batchedDetectors[i] = undefined
}

/**
 * A standalone phi accrual failure detector (Hayashibara et al. 2004) for any source of heartbeats.
 *
 * Phi is -log10 of the probability that the next heartbeat is still to come. Pass all times in milliseconds,
 * from one monotonic clock.
 *
 * An interval in which phi reached the threshold is an outage, and stays out of the window. If such intervals
 * recur within 32 heartbeats, the detector gradually adapts to them, except with the model `'pekko'`.
 *
 * @example
 * ```ts
 * import { PhiAccrualDetector } from 'hearsay'
 *
 * const detector = new PhiAccrualDetector({ threshold: 8, firstHeartbeatEstimateMs: 1_000 })
 * socket.on('data', () => detector.heartbeat(performance.now()))
 * const isUp = detector.isAvailable(performance.now())
 * ```
 */
export class PhiAccrualDetector {
  readonly #native: NativePhi
  readonly #id: number
  readonly #threshold: number
  #lastHeartbeatMs = Number.NEGATIVE_INFINITY

  /**
   * Creates a detector with an empty window.
   *
   * @throws `ERR_HEARSAY_OPTION` for an invalid option.
   */
  constructor(options?: PhiOptions) {
    const settings = phiOptions(options ?? {}, '') as PhiSettings
    this.#threshold = settings.threshold ?? 8
    this.#native = callAddon(binding(), (addon) => addon.NativePhi.create(settings))
    this.#id = this.#native.id
  }

  /**
   * Records a heartbeat.
   *
   * @throws `ERR_HEARSAY_TIME` if `nowMs` is not finite, or is before the last heartbeat.
   */
  heartbeat(nowMs: number): void {
    this.#checkTime(nowMs)
    this.#lastHeartbeatMs = nowMs
    batchedDetectors[batchedCount] = this.#native
    batchedHeartbeats[2 * batchedCount] = this.#id
    batchedHeartbeats[2 * batchedCount + 1] = nowMs
    if (++batchedCount === HEARTBEAT_BATCH_SIZE) flushHeartbeats()
  }

  /**
   * Returns phi at this time. By default it is 0 until the second heartbeat.
   *
   * @throws `ERR_HEARSAY_TIME`, as for {@link heartbeat}.
   */
  phi(nowMs: number): number {
    this.#checkTime(nowMs)
    flushHeartbeats()
    return binding().NativePhi.phi(this.#id, nowMs)
  }

  /**
   * Returns the phi of many detectors, faster than one call for each. The results go into `into`, or into a new array.
   *
   * @throws `ERR_HEARSAY_TIME` as for {@link phi}, or `ERR_HEARSAY_ARGUMENT` if `into` is shorter than
   * `detectors`.
   */
  static phiAll(detectors: readonly PhiAccrualDetector[], nowMs: number, into?: Float64Array): Float64Array {
    if (!Array.isArray(detectors)) throw wrongArgument('detectors', 'an array', detectors)
    const count = detectors.length
    const phis = into ?? new Float64Array(count)
    if (!(phis instanceof Float64Array && phis.length >= count)) {
      throw wrongArgument('into', `a Float64Array of at least ${count} numbers`, into)
    }
    const ids = new Uint32Array(count)
    for (let i = 0; i < count; i++) {
      const detector: unknown = detectors[i]
      if (typeof detector !== 'object' || detector === null || !(#native in detector)) {
        throw wrongArgument(`detectors[${i}]`, 'a PhiAccrualDetector', detector)
      }
      detector.#checkTime(nowMs)
      ids[i] = detector.#id
    }
    flushHeartbeats()
    if (count > 0) binding().NativePhi.phiAll(ids, nowMs, phis)
    return phis
  }

  /**
   * Returns whether phi is below the threshold.
   *
   * @throws `ERR_HEARSAY_TIME`, as for {@link heartbeat}.
   */
  isAvailable(nowMs: number): boolean {
    return this.phi(nowMs) < this.#threshold
  }

  /**
   * The mean interval in the window, in milliseconds and without `acceptablePauseMs`; 0 if the window is
   * empty.
   */
  get mean(): number {
    flushHeartbeats()
    return this.#native.mean
  }

  /** The population standard deviation of the window, in milliseconds. It can be below `minStdDevMs`. */
  get stdDev(): number {
    flushHeartbeats()
    return this.#native.stdDev
  }

  /** The number of intervals in the window. */
  get samples(): number {
    flushHeartbeats()
    return this.#native.samples
  }

  #checkTime(nowMs: number): void {
    if (!(Number.isFinite(nowMs) && nowMs >= this.#lastHeartbeatMs)) this.#throwInvalidTime(nowMs)
  }

  /**
   * Throws the error for an invalid `nowMs`. It lets the addon reject the time, to get the addon's error
   * message.
   */
  #throwInvalidTime(nowMs: number): never {
    if (typeof nowMs !== 'number') throw wrongArgument('nowMs', 'a number of milliseconds', nowMs)
    flushHeartbeats()
    callAddon(binding(), (addon) => addon.NativePhi.phi(this.#id, nowMs))
    throw new HearsayError('ERR_HEARSAY_INTERNAL', `the addon did not reject the time ${nowMs}`)
  }
}
