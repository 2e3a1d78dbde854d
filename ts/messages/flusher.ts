import { attempt } from '../common/errors.ts'
import { nextTick, setImmediate } from '../common/timers.ts'
import type { NativeCluster } from '../native.ts'

/**
 * Once this many requests and answers are queued, they are sent without waiting for the end of the event loop
 * turn.
 */
const BATCH_MESSAGES_MAX = 16
/**
 * After a turn in which only one callback has sent, this many callbacks send without watching for the end of
 * their turn. That saves a quiet process most calls of `setImmediate`.
 */
const UNWATCHED_CALLBACKS = 8

/**
 * Decides when the addon writes the queued outbound messages (`M2`).
 *
 * Each callback writes its messages when it returns, so they survive the process. The kernel transmits those of
 * a turn's first callback immediately, and those of later callbacks together at the end of the turn.
 */
export class Flusher {
  readonly #native: () => NativeCluster
  /** Whether the running callback has queued a message. */
  #hasMessages = false
  /** Number of requests and answers in the current batch. */
  #batchSize = 0
  #unwatchedLeft = UNWATCHED_CALLBACKS
  /** How many callbacks have sent in this turn. Stays 0 in a turn whose end is not watched. */
  #callbacksInTurn = 0

  /** `native` returns the running member, or throws. */
  constructor(native: () => NativeCluster) {
    this.#native = native
  }

  /** Schedules sending after a broadcast or a direct message was queued. */
  addMessage(): void {
    if (this.#hasMessages) return
    this.#hasMessages = true
    nextTick(this.#afterCallback)
  }

  /**
   * Schedules sending after a request or an answer was queued. A full batch is sent immediately, so that the
   * receiver can start working on it.
   */
  addToBatch(): void {
    if (++this.#batchSize >= BATCH_MESSAGES_MAX) this.flush()
    this.addMessage()
  }

  /** Sends all queued messages now. Does nothing if the member has stopped. */
  flush(): void {
    this.#batchSize = 0
    attempt(() => this.#native().flushMessages())
  }

  readonly #afterCallback = (): void => {
    this.#hasMessages = false
    if (this.#callbacksInTurn > 0) {
      this.#callbacksInTurn++
      attempt(() => this.#native().flushCorked())
      return
    }
    this.flush()
    if (this.#unwatchedLeft > 0) {
      this.#unwatchedLeft--
      return
    }
    this.#callbacksInTurn = 1
    setImmediate(this.#afterTurn)
  }

  readonly #afterTurn = (): void => {
    if (this.#callbacksInTurn > 1) this.flush()
    else this.#unwatchedLeft = UNWATCHED_CALLBACKS
    this.#callbacksInTurn = 0
  }
}
