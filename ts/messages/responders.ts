import { Status } from '../addon/codes.ts'
import { integer, isThenable, object } from '../common/check.ts'
import { encodePayload } from '../common/codec.ts'
import { attempt, callAddon, HearsayError, messageOf } from '../common/errors.ts'
import type { Semaphore } from '../common/semaphore.ts'
import { performance } from '../common/timers.ts'
import type { Tracing } from '../common/tracing.ts'
import type { NativeCluster } from '../native.ts'
import { LazyCaller } from './caller.ts'
import { Cancellation, Cancellations } from './cancellation.ts'
import { encodeFailure } from './cause.ts'
import type { RequestMessage } from './dispatcher.ts'
import { CONTEXT_TOPIC, type Incoming, unwrap } from './envelope.ts'
import { type BoundHandler, bindHandler, decodeWithLazyLabel, type Handler } from './handlers.ts'
import { Pacer } from './pacing.ts'
import { QUERY_BUSY } from './replies.ts'
import type { Reply } from './requests.ts'
import type { ResponderLimit } from './responder-limit.ts'
import type { Topic } from './topic.ts'
import { TopicMap } from './topic-map.ts'

/** Options of `respond`. */
export interface RespondOptions {
  /**
   * Maximum number of requests that run concurrently, 1 to 65,536. Default: no limit.
   *
   * Set it if the responder does synchronous work after an `await`, which would otherwise delay the answers
   * of a whole burst.
   */
  concurrency?: number | undefined
  /**
   * Maximum number of further requests that wait, 0 to 65,536. More are rejected immediately. Default:
   * `concurrency`, or no limit for a responder that returns plain values.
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

/** @internal How a responder is called. */
export interface ResponderSettings {
  limit: ResponderLimit
  /** Whether the responder also gets the encoded payload. */
  wantsBytes: boolean
  /** Whether a request runs even after its caller has stopped waiting. */
  runsLate: boolean
}

interface Responder extends Topic, ResponderSettings {
  responder: BoundHandler
}

type CallKind = 'request' | 'query'

interface ResponderReply extends Reply {
  /** An error's message without its name and code, which is sent if `bytes` is too long. */
  plain?: Uint8Array
}

/** Maximum queries that wait for a time slice. Further ones are rejected as busy. */
const WAITING_QUERIES_MAX = 4_096

/** A reply without a payload. A cancelled call gets the status `lost`. */
const emptyReply = (status: number): Reply => ({ status, bytes: Buffer.alloc(0) })

/** @internal The responders of this member: runs them for requests and queries, and builds their replies. */
export class Responders {
  readonly cancellations: Cancellations
  readonly #host: RespondersHost
  readonly #tracing: Tracing
  /** The responders by topic name, including the namespace prefix. */
  readonly #responders = new TopicMap<Responder>()
  readonly #pacer: Pacer
  /** When a responder with a `concurrency` was last called, by `performance.now()`. */
  #limitedStartedAt = 0
  #waitingQueries = 0

  /** `flush` sends the queued answers. */
  constructor(host: RespondersHost, tracing: Tracing, flush: () => void) {
    this.cancellations = new Cancellations(() => host.native())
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
      const semaphore = this.#responders.get(topic)?.limit.semaphore
      if (semaphore === undefined || semaphore.load === 0) return false
      const load = (loads.get(semaphore) ?? semaphore.load) + 1
      loads.set(semaphore, load)
      return load > semaphore.capacity
    })
  }

  /** Adds the responder of a topic; returns a function that removes it. */
  add(topic: Topic, responder: Handler, settings: ResponderSettings): () => void {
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
    const added = { ...topic, ...settings, responder: bindHandler(promising, this.#tracing) }
    this.#responders.set(full, added)
    return () => {
      if (this.#responders.get(full) !== added) return
      this.#responders.delete(full)
      attempt(() => this.#host.native().unrespond(full))
    }
  }

  /** Runs the responder for another member's request. Never rejects. */
  runRequest(message: RequestMessage): Promise<Reply> {
    const ticket = this.#responders.get(message.topic)?.runsLate ? undefined : message.ticket
    return this.run(message, 'request', new Cancellation(this.cancellations, ticket))
  }

  /**
   * Runs the responder of a message's topic within its limit, unless the call is cancelled first. Never rejects:
   * failures become the reply's status.
   */
  async run(message: Incoming, operation: CallKind, call: Cancellation): Promise<ResponderReply> {
    const registered = this.#responders.get(message.topic)
    if (registered === undefined) return emptyReply(Status.none)
    if (call.isCancelled) return emptyReply(Status.lost)
    const { limit, codec, short } = registered
    const acquired = limit.semaphore.acquire((leaveQueue) => call.setQueued(leaveQueue))
    if (acquired !== true) {
      // The handler ahead may have used up the time slice already.
      this.#pacer.start(this.#limitedStartedAt)
      if (!(await acquired)) return { ...emptyReply(Status.busy), load: limit.load }
      while (!this.#pacer.hasTime()) await this.#pacer.nextSlice
      if (call.isCancelled) {
        limit.finish(false)
        return emptyReply(Status.lost)
      }
    }
    if (Number.isFinite(limit.semaphore.capacity)) this.#limitedStartedAt = performance.now()
    let reply: ResponderReply
    let isPromise = false
    try {
      const result = this.#callResponder(registered, message, operation, call)
      isPromise = isThenable(result)
      if (isPromise) limit.startPromise()
      // Awaiting a plain value would cost a microtask.
      const answer = isPromise ? await result : result
      reply = { status: Status.ok, bytes: encodePayload(codec, `the answer to '${short}'`, answer), load: 0 }
    } catch (error) {
      reply = call.hasAbortedSignal ? emptyReply(Status.lost) : this.#failedReply(short, error)
    }
    call.finish()
    if (!isPromise && limit.countsPlainCalls) await undefined
    limit.finish(isPromise)
    reply.load = limit.load
    return reply
  }

  /** Decodes the payload, and returns what the responder returns. */
  #callResponder(registered: Responder, message: Incoming, operation: CallKind, call: Cancellation): unknown {
    const { codec, short, namespace, responder, undecodable, wantsBytes } = registered
    const { from, bytes } = message
    const payload = decodeWithLazyLabel(codec, () => `the payload of '${short}'`, bytes, undecodable)
    const context = this.#tracing.accept(message.context)
    const traced = this.#tracing.tracesHandlers
      ? { operation, self: this.#host.name, namespace, topic: short, peer: from }
      : undefined
    const sender = wantsBytes ? { from, bytes } : new LazyCaller(from, call)
    return responder(payload, sender, traced, context)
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
    const reply = await this.#runQuery(message)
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

  async #runQuery(message: Incoming): Promise<ResponderReply> {
    // A responder that is at its `concurrency` queues or rejects the query instead.
    const semaphore = this.#responders.get(message.topic)?.limit.semaphore
    while (semaphore?.hasPermit && !this.#pacer.hasTime()) {
      if (this.#waitingQueries >= WAITING_QUERIES_MAX) return emptyReply(Status.busy)
      this.#waitingQueries++
      await this.#pacer.nextSlice
      this.#waitingQueries--
    }
    return await this.run(message, 'query', new Cancellation(this.cancellations))
  }

  /** Removes all responders and cancels their calls. Called when the member stops. */
  end(): void {
    this.#responders.clear()
    this.cancellations.end()
  }
}
