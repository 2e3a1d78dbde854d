import { Status } from '../addon/codes.js'
import { integer, isThenable, object } from '../common/check.js'
import { encodePayload } from '../common/codec.js'
import { attempt, callAddon, HearsayError, messageOf } from '../common/errors.js'
import type { Semaphore } from '../common/semaphore.js'
import { performance } from '../common/timers.js'
import type { Tracing } from '../common/tracing.js'
import type { NativeCluster } from '../native.js'
import { encodeFailure } from './cause.js'
import { CONTEXT_TOPIC, type Incoming, unwrap } from './envelope.js'
import { type BoundHandler, bindHandler, decodeWithLazyLabel, type Handler } from './handlers.js'
import { Pacer } from './pacing.js'
import { QUERY_BUSY } from './replies.js'
import type { Reply } from './requests.js'
import type { Topic } from './topic.js'
import { TopicMap } from './topic-map.js'

/** Options of `respond`. */
export interface RespondOptions {
  /** Maximum number of requests that run concurrently, 1 to 65,536. Default: no limit. */
  concurrency?: number | undefined
  /**
   * Maximum number of further requests that wait, 0 to 65,536. More are rejected immediately. Default:
   * `concurrency`.
   */
  queueMax?: number | undefined
}

const checkRespond = object({ concurrency: integer(1, 65_536), queueMax: integer(0, 65_536) })

/** Checks the options of `respond`. */
export function checkRespondOptions(options: unknown): { concurrency?: number; queueMax?: number } {
  return checkRespond(options ?? {}, 'respond')
}

/** What {@link Responders} needs from its cluster. */
export interface RespondersHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Name of this member. */
  name: string
  /** Logs what a responder threw. */
  responderFailed(topic: string, error: unknown): void
}

interface Responder extends Topic {
  /** Enforces `concurrency` and `queueMax`. */
  semaphore: Semaphore
  responder: BoundHandler
  /** Whether the responder also gets the encoded payload. */
  wantsBytes: boolean
}

interface ResponderReply extends Reply {
  /** An error's message without its name and code, which is sent if `bytes` is too long. */
  plain?: Uint8Array
}

/** @internal The responders of this member: runs them for requests and queries, and builds their replies. */
export class Responders {
  readonly #host: RespondersHost
  readonly #tracing: Tracing
  /** The responders by topic name, including the namespace prefix. */
  readonly #responders = new TopicMap<Responder>()
  readonly #pacer: Pacer
  /** When a responder with a `concurrency` was last called, by `performance.now()`. */
  #limitedStartedAt = 0

  /** `flush` sends the queued answers. */
  constructor(host: RespondersHost, tracing: Tracing, flush: () => void) {
    this.#pacer = new Pacer(flush)
    this.#host = host
    this.#tracing = tracing
  }

  get topics(): TopicMap {
    return this.#responders
  }

  /** Whether a responder that is at work lacks the capacity for its share of these requests. */
  wouldOverflow(requests: readonly Incoming[]): boolean {
    const loads = new Map<Semaphore, number>()
    return requests.some((request) => {
      const { topic } = (request.topic === CONTEXT_TOPIC && unwrap(request)) || request
      const semaphore = this.#responders.get(topic)?.semaphore
      if (semaphore === undefined || semaphore.load === 0) return false
      const load = (loads.get(semaphore) ?? semaphore.load) + 1
      loads.set(semaphore, load)
      return load > semaphore.capacity
    })
  }

  /** Adds the responder of a topic; returns a function that removes it. */
  add(topic: Topic, responder: Handler, semaphore: Semaphore, wantsBytes = false): () => void {
    const { full, short } = topic
    if (this.#responders.has(full)) {
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', `this member already has a responder for '${short}'`)
    }
    callAddon(this.#host.native(), (n) => n.respond(full))
    // Convert a thenable result to a native promise, because tracing only awaits native promises.
    const promising: Handler = (payload, sender) => {
      const answer = responder(payload, sender)
      return isThenable(answer) ? Promise.resolve(answer) : answer
    }
    const added = { ...topic, responder: bindHandler(promising, this.#tracing), semaphore, wantsBytes }
    this.#responders.set(full, added)
    return () => {
      if (this.#responders.get(full) !== added) return
      this.#responders.delete(full)
      attempt(() => this.#host.native().unrespond(full))
    }
  }

  /**
   * Runs the responder of a message's topic, within its concurrency limit. Never rejects: failures become the
   * reply's status.
   */
  async run(message: Incoming, operation: 'request' | 'query'): Promise<ResponderReply> {
    const { from, topic, bytes } = message
    const registered = this.#responders.get(topic)
    if (registered === undefined) return { status: Status.none, bytes: Buffer.alloc(0) }
    const { semaphore, codec, short, namespace, responder } = registered
    const acquired = semaphore.acquire()
    if (acquired !== true) {
      // The handler ahead may have used up the time slice already.
      this.#pacer.start(this.#limitedStartedAt)
      if (!(await acquired)) return { status: Status.busy, bytes: Buffer.alloc(0), load: semaphore.load }
      while (!this.#pacer.hasTime()) await this.#pacer.nextSlice
    }
    if (Number.isFinite(semaphore.capacity)) this.#limitedStartedAt = performance.now()
    let reply: ResponderReply
    try {
      const payload = decodeWithLazyLabel(
        codec,
        () => `the payload of '${short}'`,
        bytes,
        registered.undecodable,
      )
      const context = this.#tracing.accept(message.context)
      const traced = this.#tracing.tracesHandlers
        ? { operation, self: this.#host.name, namespace, topic: short, peer: from }
        : undefined
      const sender = registered.wantsBytes ? { from, bytes } : { from }
      const result = responder(payload, sender, traced, context)
      // Awaiting a plain value would cost a microtask.
      const answer = isThenable(result) ? await result : result
      const encoded = encodePayload(codec, `the answer to '${short}'`, answer)
      reply = { status: Status.ok, bytes: encoded, load: 0 }
    } catch (error) {
      reply = this.#failedReply(short, error)
    }
    semaphore.release()
    reply.load = semaphore.load
    return reply
  }

  /** Logs what a responder threw, and builds the error reply. */
  #failedReply(topic: string, error: unknown): Reply & { plain: Uint8Array } {
    attempt(() => this.#host.responderFailed(topic, error))
    const { plain, detailed } = encodeFailure(error)
    return { status: Status.failed, bytes: detailed, plain }
  }

  /**
   * Builds the error reply for an answer that the addon refused to send, for example because it is too long.
   * The message blames the answer, so that the caller does not suspect its own request.
   */
  unsendableReply(full: string, error: unknown): Reply {
    const topic = this.#responders.get(full)?.short ?? full
    const message = `the answer to '${topic}' cannot be sent: ${messageOf(error)}`
    const { status, plain } = this.#failedReply(
      topic,
      new HearsayError('ERR_HEARSAY_VALUE', message, { cause: error }),
    )
    return { status, bytes: plain }
  }

  /** Runs the responder for a query, and sends its answer. */
  async answerQuery(query: number, message: Incoming): Promise<void> {
    const send = ({ status, bytes, plain }: ResponderReply): void => {
      try {
        this.#host.native().answer(query, status, bytes)
      } catch (error) {
        // The name and code can push an error over `limits.valueBytesMax`, so retry without them.
        if (plain === undefined) throw error
        send({ status, bytes: plain })
      }
    }
    // A responder that is at its `concurrency` queues or rejects the query instead.
    const semaphore = this.#responders.get(message.topic)?.semaphore
    while (semaphore?.hasPermit && !this.#pacer.hasTime()) await this.#pacer.nextSlice
    const reply = await this.run(message, 'query')
    if (reply.status === Status.busy) {
      reply.status = Status.failed
      reply.bytes = Buffer.from(QUERY_BUSY)
    }
    try {
      send(reply)
    } catch (error) {
      // The answer could not be sent, so send an error instead. If this member has stopped, `native()` throws
      // and nothing is sent or logged.
      attempt(() => {
        this.#host.native()
        send(this.unsendableReply(message.topic, error))
      })
    }
  }

  /** Removes all responders and rejects queued requests. Called when the member stops. */
  end(): void {
    for (const { semaphore } of this.#responders.values()) semaphore.end()
    this.#responders.clear()
  }
}
