import { clearInterval, performance, setInterval } from '../common/timers.ts'

/**
 * Maximum lock requests that await their first answer. More would delay the messages that the lock
 * coordinator needs to stay elected.
 */
const IN_FLIGHT_MAX = 256
/**
 * A lock request that is unanswered for this long is assumed to wait for the lock's holder. It then no longer
 * counts toward `IN_FLIGHT_MAX`.
 */
const CONTENDED_AFTER_MS = 50
/**
 * How often the queue looks for requests older than `CONTENDED_AFTER_MS`, and for calls near their deadline.
 */
const SWEEP_INTERVAL_MS = 25

interface QueuedCall {
  send(): number | undefined
  /**
   * When the call times out. Shortly before that, its request is sent regardless of the limit, so that the
   * timeout error can say why the lock was not granted.
   */
  deadline: number
}

/** Paces this member's lock requests, of which a program may make thousands in one turn of the event loop. */
export class LockQueue {
  /** The send time of each lock request that counts toward `IN_FLIGHT_MAX`, by request id, oldest first. */
  readonly #inFlight = new Map<number, number>()
  readonly #queued = new Set<QueuedCall>()
  #sweepTimer: NodeJS.Timeout | undefined

  /** Number of queued calls. */
  get size(): number {
    return this.#queued.size
  }

  /**
   * Calls `send` when there is capacity, possibly immediately. `send` returns the id of its request, or
   * undefined if it made none. The returned function cancels the queued call.
   */
  enqueue(send: () => number | undefined, deadline: number): () => void {
    const call = { send, deadline }
    this.#queued.add(call)
    this.#sendQueued()
    return () => void this.#queued.delete(call)
  }

  /** Called when a request was answered or cancelled. */
  complete(request: number): void {
    if (this.#inFlight.delete(request)) this.#sendQueued()
  }

  /** Runs all queued calls immediately, so that they reject. Called when the member leaves or stops. */
  end(): void {
    for (const call of this.#queued) this.#send(call)
    clearInterval(this.#sweepTimer)
    this.#sweepTimer = undefined
  }

  #send(call: QueuedCall): void {
    this.#queued.delete(call)
    const request = call.send()
    if (request !== undefined) this.#inFlight.set(request, performance.now())
  }

  #sendQueued(): void {
    for (const call of this.#queued) {
      if (this.#inFlight.size >= IN_FLIGHT_MAX) break
      this.#send(call)
    }
    if (this.#queued.size > 0)
      this.#sweepTimer ??= setInterval(() => this.#sweep(), SWEEP_INTERVAL_MS).unref()
  }

  #sweep(): void {
    const now = performance.now()
    for (const [request, sentAt] of this.#inFlight) {
      if (now < sentAt + CONTENDED_AFTER_MS) break
      this.#inFlight.delete(request)
    }
    for (const call of this.#queued) if (call.deadline <= now + CONTENDED_AFTER_MS) this.#send(call)
    this.#sendQueued()
    if (this.#queued.size > 0) return
    clearInterval(this.#sweepTimer)
    this.#sweepTimer = undefined
  }
}
