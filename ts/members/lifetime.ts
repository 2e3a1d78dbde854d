import type { NativeEvent } from '../addon/packed.ts'
import { HearsayError } from '../common/errors.ts'
import { after, clearInterval, DELAY_MAX_MS, setInterval, type Timer } from '../common/timers.ts'
import { watchLoop } from '../health/blocked.ts'
import type { PortSharing } from './port-sharing.ts'

/**
 * How long a stopping cluster waits for the native thread to confirm the stop. The cluster then counts as
 * stopped anyway.
 */
const STOP_TIMEOUT_MS = 5_000
/**
 * The timeout for stopping if the option `storage` is set. It is longer than `STOP_TIMEOUT_MS`, because the
 * native thread first flushes to disk for up to 30 s.
 */
const STOP_WITH_STORAGE_TIMEOUT_MS = 35_000
/** The most that one pause of the process deducts from these timeouts. */
const STOP_STEP_MS = 1_000

/** @internal The longest that the native thread may need to stop. */
export const stopTimeoutMs = (hasStorage: boolean): number =>
  hasStorage ? STOP_WITH_STORAGE_TIMEOUT_MS : STOP_TIMEOUT_MS

/** @internal The timers that a member holds from its start until it has stopped. */
export class Lifetime {
  /** Keeps the process alive. */
  readonly keepAlive: NodeJS.Timeout = setInterval(() => {}, DELAY_MAX_MS)
  readonly #stopLoopMonitor = watchLoop()
  readonly #stopTimeoutMs: number
  readonly #onStopTimeout: () => void
  #stopTimer: Timer | undefined

  /** `overdue` is called if the native thread does not report in time that it has stopped. */
  constructor(hasStorage: boolean, overdue: () => void) {
    this.#stopTimeoutMs = stopTimeoutMs(hasStorage)
    this.#onStopTimeout = overdue
  }

  /** Sets the deadline for the native thread to stop. `leaveMs` is extra time for a graceful leave. */
  expectStop(leaveMs: number): void {
    this.#stopTimer?.cancel()
    this.#countDown(leaveMs + this.#stopTimeoutMs)
  }

  /** Waits in steps, so that a pause of the process does not use up the native thread's time. */
  #countDown(leftMs: number): void {
    const stepMs = Math.min(leftMs, STOP_STEP_MS)
    this.#stopTimer = after(
      stepMs,
      leftMs > stepMs ? () => this.#countDown(leftMs - stepMs) : this.#onStopTimeout,
    )
  }

  /** Cancels all timers. */
  release(): void {
    this.#stopTimer?.cancel()
    clearInterval(this.keepAlive)
    this.#stopLoopMonitor()
  }
}

/**
 * @internal Returns the error for an addon event that forces this member to stop; undefined for other events.
 */
export function fatalErrorOf(event: NativeEvent, portSharing: PortSharing): HearsayError | undefined {
  if (event.type === 'failed') return new HearsayError('ERR_HEARSAY_INTERNAL', event.reason)
  if (event.type !== 'nameConflict') return undefined
  const { name, address } = event.member
  const text = `another live member already has the name ${name}, at ${address}`
  return portSharing.markConflict(new HearsayError('ERR_HEARSAY_NAME_CONFLICT', text), address)
}
