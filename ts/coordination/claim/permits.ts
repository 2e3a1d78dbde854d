import { untilAborted } from '../../common/promises.ts'
import { Semaphore } from '../../common/semaphore.ts'

/**
 * Maximum claims that one member has in progress. Thousands of concurrent claims would advance in lockstep.
 * On a busy machine their votes would then expire before any is decided, or members would time out and each
 * decide alone. Their lock requests would also delay those of the application.
 */
const CONCURRENT_CLAIMS_MAX = 128

/** Calls `act` after `ms` milliseconds, unless the returned function is called first. */
type Later = (ms: number, act: () => void) => () => void

/** Lets `CONCURRENT_CLAIMS_MAX` claims proceed, and queues the rest (`C6`). */
export class ClaimPermits {
  readonly #later: Later
  readonly #semaphore = new Semaphore({
    concurrency: CONCURRENT_CLAIMS_MAX,
    queueMax: Number.POSITIVE_INFINITY,
  })

  constructor(later: Later) {
    this.#later = later
  }

  /** Resolves with true once the caller has a permit, or with false after `timeoutMs`. */
  async acquire(timeoutMs: number, signal: AbortSignal | undefined): Promise<boolean> {
    let leaveQueue = (): void => {}
    const acquired = this.#semaphore.acquire((leave) => {
      leaveQueue = leave
    })
    if (typeof acquired === 'boolean') return acquired
    const cancel = this.#later(timeoutMs, leaveQueue)
    try {
      return await untilAborted(acquired, signal)
    } catch (error) {
      leaveQueue()
      // The permit can arrive in the same turn as the abort.
      if (await acquired) this.release()
      throw error
    } finally {
      cancel()
    }
  }

  release(): void {
    this.#semaphore.release()
  }
}
