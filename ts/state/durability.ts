import { type NativeEvent, readMember } from '../addon/packed.js'
import { type Acknowledged, DEFAULT_TIMEOUT_MS, type PendingCalls } from '../addon/pending.js'
import { linkedAbortController } from '../common/abort.js'
import { attempt, callAddon, stoppedError, throwIfAborted } from '../common/errors.js'
import { performance } from '../common/timers.js'
import { checkWait, type WaitOptions } from '../common/wait.js'
import type { NativeCluster } from '../native.js'
import { type Awaited, outcomeOf, type SlowCalls } from './slow-calls.js'
import { type Spread, spreadTimeoutError } from './spread.js'

/** The events that change the number of live members. */
const MEMBER_COUNT_EVENTS: ReadonlySet<string> = new Set([
  'memberJoined',
  'memberRevived',
  'memberDied',
  'memberLeft',
])

const hasAnnouncedLeave = (native: NativeCluster): boolean => readMember(native.me())?.liveness === 'left'

/** A leaving member can still write, but is no longer among the live members. */
function countLivePeers(native: NativeCluster): number {
  // The native thread can announce the leave between two calls, so the count is read again after it.
  const withSelf = native.liveCount()
  return hasAnnouncedLeave(native) ? native.liveCount() : withSelf - 1
}

/** Has the addon wait for `count` acknowledgements of a write, and returns the ID of that wait. */
type StartSpread = (native: NativeCluster, count: number, timeoutMs: number) => number

/** @internal What {@link Durability} needs from its cluster. */
export interface DurabilityHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  pending: PendingCalls
  slowCalls: SlowCalls
}

/** @internal Waits until writes are replicated (`state.spread`) or on disk (`state.flush`). */
export class Durability {
  readonly #host: DurabilityHost
  /**
   * One controller for each `state.spread` call that waits for all live members. Aborting it restarts that
   * wait with the current membership.
   */
  readonly #spreadRestarts = new Set<AbortController>()
  #lastFlushId = 0

  constructor(host: DurabilityHost) {
    this.#host = host
  }

  /**
   * Implements `State.spread`. `key` includes the namespace prefix; errors show `shortKey`, which does not.
   */
  async spread(key: string, shortKey: string, options: Spread & { timeoutMs: number }): Promise<void> {
    const { version, others, timeoutMs, signal } = options
    const { pending, slowCalls } = this.#host
    let waiter: number | undefined
    const start: StartSpread = (native, count, ms) => {
      waiter = native.spread(key, version, count, ms)
      return waiter
    }
    const wait = slowCalls.track('spread', key, () => this.#awaited(waiter))
    let outcome = 'ok'
    try {
      const acknowledged =
        others === undefined
          ? await this.#spreadToAll(start, timeoutMs, signal)
          : await pending.waitForAcks((native) => start(native, others, timeoutMs), signal)
      if (acknowledged.count < acknowledged.of)
        throw this.#hasLeft() ? stoppedError() : spreadTimeoutError(shortKey, timeoutMs, acknowledged)
    } catch (error) {
      outcome = outcomeOf(error)
      throw error
    } finally {
      slowCalls.untrack(wait)
      slowCalls.record(wait, wait.startedAt, outcome)
    }
  }

  #awaited(waiter: number | undefined): Awaited | undefined {
    const members = waiter === undefined ? [] : attempt(() => this.#host.native().awaitedForSpread(waiter))
    return members?.length ? { reason: 'answer', members } : undefined
  }

  /** Waits like a `spread` to all live members, but resolves with the missing members after a timeout. */
  acknowledgements(key: string, timeoutMs: number): Promise<Acknowledged> {
    return this.#spreadToAll(
      (native, count, ms) => native.spread(key, undefined, count, ms),
      timeoutMs,
      undefined,
    )
  }

  /** Implements `State.flush`. */
  async flush(options: WaitOptions | undefined): Promise<void> {
    const native = this.#host.native()
    const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checkWait(options, 'flush')
    throwIfAborted(signal)
    const id = ++this.#lastFlushId
    callAddon(native, (n) => n.flush(id, timeoutMs))
    await this.#host.pending.wait(`flush ${id}`, signal)
  }

  /** When the membership changes, restarts the `state.spread` calls that wait for all live members. */
  handleEvent(event: NativeEvent): void {
    if (MEMBER_COUNT_EVENTS.has(event.type)) for (const restart of [...this.#spreadRestarts]) restart.abort()
  }

  /** Waits until all other live members have acknowledged a write, including members that join meanwhile. */
  async #spreadToAll(
    start: StartSpread,
    timeoutMs: number,
    signal: AbortSignal | undefined,
  ): Promise<Acknowledged> {
    const deadline = performance.now() + timeoutMs
    for (;;) {
      const { controller, unlink } = linkedAbortController(signal)
      this.#spreadRestarts.add(controller)
      try {
        const remainingMs = Math.max(1, Math.ceil(deadline - performance.now()))
        return await this.#host.pending.waitForAcks(
          (n) => start(n, countLivePeers(n), remainingMs),
          controller.signal,
        )
      } catch (error) {
        // Wait again if a membership change aborted the wait. Any other error goes to the caller.
        if (signal?.aborted || !controller.signal.aborted) throw error
      } finally {
        this.#spreadRestarts.delete(controller)
        unlink()
      }
    }
  }

  /** Whether this member is leaving or has stopped. */
  #hasLeft(): boolean {
    try {
      return hasAnnouncedLeave(this.#host.native())
    } catch {
      return true
    }
  }
}
