import { readMember } from '../addon/packed.ts'
import { type Acknowledged, DEFAULT_TIMEOUT_MS, type PendingCalls } from '../addon/pending.ts'
import { attempt, callAddon, stoppedError, throwIfAborted } from '../common/errors.ts'
import { checkWait, type WaitOptions } from '../common/wait.ts'
import type { NativeCluster } from '../native.ts'
import { SeedRefusal, type SeedRefusalHost } from './seed-refusal.ts'
import { type Awaited, outcomeOf, type SlowCalls } from './slow-calls.ts'
import { type Spread, spreadLockLostError, spreadTimeoutError } from './spread.ts'
import { StrandedWrites, type StrandedWritesHost } from './stranded-writes.ts'

/** Makes the addon wait for all live peers, including those that join meanwhile. */
const ALL_PEERS = 2 ** 32 - 1

/** @internal Whether this member has announced its leave to its peers. */
export const hasAnnouncedLeave = (native: NativeCluster): boolean =>
  readMember(native.me())?.liveness === 'left'

/** @internal What {@link Durability} needs from its cluster. */
export interface DurabilityHost extends SeedRefusalHost, StrandedWritesHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  pending: PendingCalls
  slowCalls: SlowCalls
}

/** @internal Waits until writes are replicated (`state.spread`) or on disk (`state.flush`). */
export class Durability {
  readonly #host: DurabilityHost
  readonly #seedRefusal: SeedRefusal
  readonly #strandedWrites: StrandedWrites
  #lastFlushId = 0

  constructor(host: DurabilityHost) {
    this.#host = host
    this.#seedRefusal = new SeedRefusal(host)
    this.#strandedWrites = new StrandedWrites(host)
  }

  /**
   * Implements `State.spread`. `key` includes the namespace prefix; errors show `shortKey`, which does not.
   */
  async spread(key: string, shortKey: string, options: Spread & { timeoutMs: number }): Promise<void> {
    const { version, others = ALL_PEERS, timeoutMs, signal, fence } = options
    const { pending, slowCalls } = this.#host
    let waiter: number | undefined
    const start = (native: NativeCluster): number => {
      waiter = native.spread(key, version, others, timeoutMs, fence?.request)
      return waiter
    }
    const wait = slowCalls.track('spread', key, () => this.#awaited(waiter))
    let outcome = 'ok'
    try {
      let acknowledged = await pending.waitForAcks(start, signal)
      if (this.#mayLackCluster(acknowledged)) {
        const hasWaited = await this.#seedRefusal.check(shortKey, timeoutMs, signal)
        // The member may have joined meanwhile.
        if (hasWaited) acknowledged = await pending.waitForAcks(start, signal)
        if (acknowledged.count >= acknowledged.of) this.#strandedWrites.record()
      }
      if (acknowledged.count >= acknowledged.of) return
      if (this.#hasLeft()) throw stoppedError()
      if (fence && !this.#host.native().holdsLock(fence.request)) throw spreadLockLostError(shortKey, fence)
      throw spreadTimeoutError(shortKey, timeoutMs, acknowledged, this.#host.problems())
    } catch (error) {
      outcome = outcomeOf(error)
      throw error
    } finally {
      slowCalls.untrack(wait)
      slowCalls.record(wait, wait.startedAt, outcome)
    }
  }

  /** See {@link StrandedWrites.error}. */
  strandedWritesError(): Error | undefined {
    return this.#strandedWrites.error()
  }

  /** Whether all peers have acknowledged, but may be none or only other workers that have found no seed. */
  #mayLackCluster({ count, of }: Acknowledged): boolean {
    return count >= of && (of === 0 || attempt(() => this.#host.native().isReady()) === false)
  }

  #awaited(waiter: number | undefined): Awaited | undefined {
    const members = waiter === undefined ? [] : attempt(() => this.#host.native().awaitedForSpread(waiter))
    return members?.length ? { reason: 'answer', members } : undefined
  }

  /** Waits like a `spread` to all live members, but resolves with the missing members after a timeout. */
  acknowledgements(key: string, timeoutMs: number, signal?: AbortSignal): Promise<Acknowledged> {
    return this.#host.pending.waitForAcks(
      (native) => native.spread(key, undefined, ALL_PEERS, timeoutMs),
      signal,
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

  /** Whether this member is leaving or has stopped. */
  #hasLeft(): boolean {
    try {
      return hasAnnouncedLeave(this.#host.native())
    } catch {
      return true
    }
  }
}
