// Keeps responders that block the event loop from holding up the answers that are already finished.
import { nextTick, performance, queueMicrotask } from '../common/timers.js'

/** After this much uninterrupted work, the next handler waits until the finished answers are sent. */
export const TIME_SLICE_MS = 20

/** Calls `act` once settled promises have queued their answers, but before any timer or read. */
export function afterMicrotasks(act: () => void): void {
  queueMicrotask(() => nextTick(act))
}

/** Paces the handlers that the dispatcher does not start: those of queries and of queued requests. */
export class Pacer {
  readonly #flush: () => void
  #endsAt = 0
  /** Resolves when the current time slice is over, and its answers are sent. */
  #slice: Promise<void> | undefined

  /** `flush` sends the queued answers. */
  constructor(flush: () => void) {
    this.#flush = flush
  }

  /** Starts a time slice, unless one is running. Returns whether it has time for another handler. */
  hasTime(): boolean {
    if (this.#slice !== undefined) return performance.now() < this.#endsAt
    this.start(performance.now())
    return true
  }

  /** Starts a time slice as of the time `at`, unless one is running. */
  start(at: number): void {
    if (this.#slice !== undefined) return
    this.#endsAt = at + TIME_SLICE_MS
    this.#slice = new Promise((resolve) =>
      afterMicrotasks(() => {
        if (!this.hasTime()) this.#flush()
        this.#slice = undefined
        resolve()
      }),
    )
  }

  /** Resolves when the next time slice can start. Callers resume in order. */
  get nextSlice(): Promise<void> | undefined {
    return this.#slice
  }
}
