import { nextTurn } from '../../common/timers.ts'

/** Lets callers continue one at a time, each in its own turn of the event loop. */
export class EventLoopPacer {
  #last: Promise<void> = Promise.resolve()

  next(): Promise<void> {
    this.#last = this.#last.then(nextTurn)
    return this.#last
  }
}
