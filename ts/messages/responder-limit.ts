import { Semaphore } from '../common/semaphore.ts'

/**
 * @internal Enforces the `concurrency` and `queueMax` of one responder.
 *
 * A responder that returns a plain value has finished before the next request of its burst is dispatched, so it
 * would never reach a limit. With an explicit `queueMax` it keeps its permit until the whole burst is dispatched.
 * Without a `concurrency`, only such calls hold a permit, and there is one.
 */
export class ResponderLimit {
  readonly semaphore: Semaphore
  /** Whether a call that has returned a plain value or has thrown keeps its permit for a microtask. */
  readonly countsPlainCalls: boolean
  readonly #countsPromises: boolean
  /** The number of pending promises that hold no permit. */
  #uncounted = 0

  constructor({ concurrency, queueMax }: { concurrency?: number; queueMax?: number }) {
    this.countsPlainCalls = queueMax !== undefined
    this.#countsPromises = concurrency !== undefined || queueMax === undefined
    this.semaphore = new Semaphore({ concurrency: this.#countsPromises ? concurrency : 1, queueMax })
  }

  /** Number of running and queued calls. */
  get load(): number {
    return this.semaphore.load + this.#uncounted
  }

  /** Records that a call with a permit has returned a promise. */
  startPromise(): void {
    if (this.#countsPromises) return
    this.#uncounted++
    this.semaphore.release()
  }

  /** Records the end of a call that got a permit. `wasPromise` tells whether it called {@link startPromise}. */
  finish(wasPromise: boolean): void {
    if (wasPromise && !this.#countsPromises) this.#uncounted--
    else this.semaphore.release()
  }
}
