import { throwLater } from '../common/errors.ts'
import { performance } from '../common/timers.ts'
import type { Incoming } from './envelope.ts'
import { afterMicrotasks, flushAndYield, TIME_SLICE_MS } from './pacing.ts'

/** A request of another member. */
export interface RequestMessage extends Incoming {
  /** The addon's handle for this request, to be passed to `answerRequest`. */
  ticket: number
}

/** The outcome of a request from this member: an answer, or the reason why there is none. */
export interface AnswerMessage {
  /** The id that the addon's `request` returned, or the ticket of an abandoned inbound request. */
  id: number
  /** One of `Status` or `LocalStatus`. */
  status: number
  /** Number of requests that are running or queued at the responder. */
  load: number
  bytes: Buffer
}

export type Message = Incoming | RequestMessage | AnswerMessage

/** The receivers of inbound messages. */
export interface MessageHandlers {
  /**
   * Handles a broadcast of a topic that this member subscribes to. Errors that handlers throw are added to
   * `thrown`.
   */
  onBroadcast(message: Incoming, thrown: unknown[]): void
  /** Handles a request of another member. */
  onRequest(message: RequestMessage): void
  /** Handles an answer to a request of this member. */
  onAnswer(message: AnswerMessage): void
  /** Whether a responder that is at work lacks the capacity for its share of these requests. */
  wouldOverflow(requests: readonly RequestMessage[]): boolean
}

/** Calls the handlers of inbound messages in order, and pauses a slow batch until the next turn of the event loop. */
export class Dispatcher {
  readonly #handlers: MessageHandlers
  readonly #flush: () => void
  readonly #onIdle: () => void
  /** The rest of a paused batch. */
  #paused: Message[] | undefined

  /** `flush` sends the queued answers. `onIdle` is called when a batch that was paused has finished. */
  constructor(handlers: MessageHandlers, flush: () => void, onIdle: () => void) {
    this.#handlers = handlers
    this.#flush = flush
    this.#onIdle = onIdle
  }

  /** Whether a batch is paused. The caller must then stop reading, so that senders get backpressure. */
  get isPaused(): boolean {
    return this.#paused !== undefined
  }

  /** Dispatches a batch. Errors of subscribers become uncaught exceptions, but only after the whole batch. */
  dispatch(messages: readonly Message[]): void {
    if (this.#paused === undefined) this.#run(messages, [])
    else this.#paused = this.#paused.concat(messages)
  }

  #run(messages: readonly Message[], thrown: unknown[]): void {
    // Stays undefined until there is an answer to wait for, so that broadcasts never read the clock.
    let pauseAt: number | undefined
    let left = messages.length
    for (const message of messages) {
      left--
      if ('id' in message) this.#handlers.onAnswer(message)
      else if ('ticket' in message) {
        if (left > 0) pauseAt ??= performance.now() + TIME_SLICE_MS
        this.#handlers.onRequest(message)
      } else this.#handlers.onBroadcast(message, thrown)
      if (pauseAt === undefined || left === 0 || performance.now() < pauseAt) continue
      const rest = messages.slice(-left)
      // A pause frees permits, so an overloaded responder would never reject a request as busy.
      if (!this.#handlers.wouldOverflow(rest.filter((later) => 'ticket' in later))) {
        this.#pause(rest, thrown)
        return
      }
      pauseAt = performance.now() + TIME_SLICE_MS
    }
    for (const error of thrown) throwLater(error)
  }

  #pause(rest: Message[], thrown: unknown[]): void {
    this.#paused = rest
    const resume = (): void => {
      const messages = this.#paused ?? []
      this.#paused = undefined
      this.#run(messages, thrown)
      if (!this.isPaused) this.#onIdle()
    }
    afterMicrotasks(() => flushAndYield(this.#flush, resume))
  }
}
