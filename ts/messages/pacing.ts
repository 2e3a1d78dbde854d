// Keeps responders that block the event loop from holding up finished answers, timers and sockets.
import { nextTick, performance, queueMicrotask, setImmediate } from '../common/timers.ts'

/** After this much uninterrupted work, the next handler waits for the next turn of the event loop. */
export const TIME_SLICE_MS = 20

/** Calls `act` once settled promises have queued their answers, but before any timer or read. */
export function afterMicrotasks(act: () => void): void {
  queueMicrotask(() => nextTick(act))
}

/** Sends the queued answers, and calls `resume` once the event loop has had its turn. */
export function flushAndYield(flush: () => void, resume: () => void): void {
  flush()
  setImmediate(resume)
}

/** Tells callbacks that Node.js runs back to back when they have used up a time slice in one turn of the event loop. */
export class TurnLimit {
  #endsAt = 0
  #isSameTurn = false

  /** Whether the next callback may run in this turn. It costs at most one `setImmediate` per time slice. */
  hasTime(): boolean {
    const now = performance.now()
    if (now < this.#endsAt) return true
    if (this.#isSameTurn) return false
    this.#endsAt = now + TIME_SLICE_MS
    this.#isSameTurn = true
    setImmediate(this.#endTurn)
    return true
  }

  readonly #endTurn = (): void => {
    this.#isSameTurn = false
  }
}

/** Paces the handlers that the dispatcher does not start: those of queries and of queued requests. */
export class Pacer {
  readonly #flush: () => void
  #endsAt = 0
  /** Resolves when the current time slice is over. If it was used up, that is after the event loop has turned. */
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
    this.#slice = new Promise((resolve) => {
      const finish = (): void => {
        this.#slice = undefined
        resolve()
      }
      afterMicrotasks(() => (this.hasTime() ? finish() : flushAndYield(this.#flush, finish)))
    })
  }

  /** Resolves when the next time slice can start. Callers resume in order. */
  get nextSlice(): Promise<void> | undefined {
    return this.#slice
  }
}
