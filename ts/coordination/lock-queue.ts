import { clearInterval, performance, setInterval } from '../common/timers.js'

/**
 * Requests for locks that wait for their first answer, at most. More at once would hold up the messages by which the member that grants locks
 * keeps that role.
 */
const ASKED_MAX = 256
/** A request without an answer for this long waits for somebody who has the lock, and makes room for others. */
const ANSWER_MS = 50
/** How often a line looks for such requests. */
const LOOK_MS = 25

interface Waiting {
  ask(): number | undefined
  /** When the call gives up. It asks shortly before, whoever else waits, to learn why it gets no lock. */
  until: number
}

/** The order in which a member asks for locks, of which a program may want thousands in one turn of the event loop. */
export class Line {
  /** When each request was made that may not have been answered yet, the oldest first. */
  readonly #asked = new Map<number, number>()
  readonly #waiting = new Set<Waiting>()
  #looking: NodeJS.Timeout | undefined

  /** How many calls wait for their turn. */
  get size(): number {
    return this.#waiting.size
  }

  /**
   * Calls `ask` when it is its turn, at once if few others ask. It returns the number of its request, or undefined if it made none. The
   * returned function takes it out of the line.
   */
  enter(ask: () => number | undefined, until: number): () => void {
    const waiting = { ask, until }
    this.#waiting.add(waiting)
    this.#advance()
    return () => void this.#waiting.delete(waiting)
  }

  /** The request was answered or given up. */
  leave(request: number): void {
    if (this.#asked.delete(request)) this.#advance()
  }

  /** Lets everybody ask at once, because all will be refused. */
  end(): void {
    for (const waiting of this.#waiting) this.#ask(waiting)
    clearInterval(this.#looking)
    this.#looking = undefined
  }

  #ask(waiting: Waiting): void {
    this.#waiting.delete(waiting)
    const request = waiting.ask()
    if (request !== undefined) this.#asked.set(request, performance.now())
  }

  #advance(): void {
    for (const waiting of this.#waiting) {
      if (this.#asked.size >= ASKED_MAX) break
      this.#ask(waiting)
    }
    if (this.#waiting.size > 0) this.#looking ??= setInterval(() => this.#look(), LOOK_MS).unref()
  }

  #look(): void {
    const now = performance.now()
    for (const [request, at] of this.#asked) {
      if (now < at + ANSWER_MS) break
      this.#asked.delete(request)
    }
    for (const waiting of this.#waiting) if (waiting.until <= now + ANSWER_MS) this.#ask(waiting)
    this.#advance()
    if (this.#waiting.size > 0) return
    clearInterval(this.#looking)
    this.#looking = undefined
  }
}
