import { encodePayload } from '../common/codec.js'
import { attempt, callAddon, HearsayError, messageOf } from '../common/errors.js'
import { sleep } from '../common/timers.js'
import type { Tracing } from '../common/tracing.js'
import type { NativeCluster } from '../native.js'
import type { Places } from './balancer.js'
import { encodeFailure } from './cause.js'
import type { Incoming } from './envelope.js'
import { type BoundHandler, bindHandler, decodeNamed, type Handler, type Topic } from './handlers.js'
import { QUERY_BUSY } from './replies.js'
import { type Reply, Status } from './requests.js'

/** A member that has just started can call before its record arrives here. An error waits for the record: so often, for so long. */
const RECORD_TRIES = 25
const RECORD_PAUSE_MS = 20

/** What {@link Responders} needs of its cluster. */
export interface RespondersHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Name of this member. */
  name: string
  /** Logs what a responder threw. */
  responderFailed(topic: string, error: unknown): void
}

interface Responder extends Topic {
  places: Places
  responder: BoundHandler
}

/** A reply. That for an error may have the other encoding beside `bytes`. */
interface Answered extends Reply {
  plain?: Uint8Array
  detailed?: Uint8Array
}

/** @internal The responders of this member: runs them for requests and queries, and makes their replies. */
export class Responders {
  readonly #host: RespondersHost
  readonly #tracing: Tracing
  /** By the full names of their topics. */
  readonly #responders = new Map<string, Responder>()

  constructor(host: RespondersHost, tracing: Tracing) {
    this.#host = host
    this.#tracing = tracing
  }

  /** Adds the responder of a topic; returns a function that removes it. */
  add(topic: Topic, responder: Handler, places: Places): () => void {
    const { full, short } = topic
    if (this.#responders.has(full)) {
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', `queries of '${short}' have a responder here already`)
    }
    callAddon(this.#host.native(), (n) => n.respond(full))
    // Tracing waits only for native promises.
    const promising: Handler = (payload, sender) => {
      const answer = responder(payload, sender)
      return isThenable(answer) ? Promise.resolve(answer) : answer
    }
    const added = { ...topic, responder: bindHandler(promising, this.#tracing), places }
    this.#responders.set(full, added)
    return () => {
      if (this.#responders.get(full) !== added) return
      this.#responders.delete(full)
      attempt(() => this.#host.native().unrespond(full))
    }
  }

  /**
   * Runs the responder of a message's topic when it has a place free. Resolves with its answer, or with why there is none. `number` is
   * the addon's for the request or query; undefined for a request of this member.
   */
  async run(
    message: Incoming,
    operation: 'request' | 'query',
    number: number | undefined,
  ): Promise<Answered> {
    const { from, topic, bytes } = message
    const registered = this.#responders.get(topic)
    if (registered === undefined) return { status: Status.none, bytes: Buffer.alloc(0) }
    const { places, codec, short, namespace, responder } = registered
    const entered = places.enter()
    if (entered !== true && !(await entered)) {
      return { status: Status.busy, bytes: Buffer.alloc(0), load: places.load }
    }
    let reply: Answered
    try {
      const payload = decodeNamed(codec, () => `the payload of '${short}'`, bytes, registered.undecodable)
      const context = this.#tracing.accept(message.context)
      const traced = this.#tracing.tracesHandlers
        ? { operation, self: this.#host.name, namespace, topic: short, peer: from }
        : undefined
      const answered = responder(payload, { from }, traced, context)
      // Waiting for what is there already would take a turn of the queue of promises.
      const answer = isThenable(answered) ? await answered : answered
      const encoded = encodePayload(codec, `the answer to '${short}'`, answer)
      reply = { status: Status.ok, bytes: encoded, load: 0 }
    } catch (error) {
      reply = this.#failedReply(short, error)
    }
    places.leave()
    reply.load = places.load
    if (reply.detailed === undefined) return reply
    const isRead = number === undefined || (await this.#readsCauses(from, number, operation === 'query'))
    return isRead ? { ...reply, bytes: reply.detailed, plain: reply.bytes } : reply
  }

  /** Whether the caller understands the name and code of an error. An older version would show them as part of the message. */
  async #readsCauses(from: string, number: number, isQuery: boolean): Promise<boolean> {
    for (let tries = 0; tries < RECORD_TRIES; tries++) {
      const reads = attempt(() => this.#host.native().readsCauses(from, number, isQuery))
      if (reads !== null) return reads === true
      await sleep(RECORD_PAUSE_MS, { ref: false })
    }
    return false
  }

  /** Logs what a responder threw, and makes the reply that tells the asking member. */
  #failedReply(topic: string, error: unknown): Answered {
    attempt(() => this.#host.responderFailed(topic, error))
    const { plain, detailed } = encodeFailure(error)
    return { status: Status.failed, bytes: plain, detailed }
  }

  /** The addon has rejected an answer, for example as too long. The caller must not take that for a fault of its request. */
  refusedReply(full: string, error: unknown): Reply {
    const topic = this.#responders.get(full)?.short ?? full
    const message = `the answer to '${topic}' cannot be sent: ${messageOf(error)}`
    return this.#failedReply(topic, new HearsayError('ERR_HEARSAY_VALUE', message, { cause: error }))
  }

  /** Runs the responder for a query, and sends its answer. */
  async answerQuery(query: number, message: Incoming): Promise<void> {
    const send = ({ status, bytes, plain }: Answered): void => {
      try {
        this.#host.native().answer(query, status, bytes)
      } catch (error) {
        // Name and code can take an error over `limits.valueBytesMax`.
        if (plain === undefined) throw error
        send({ status, bytes: plain })
      }
    }
    const reply = await this.run(message, 'query', query)
    if (reply.status === Status.busy) {
      reply.status = Status.failed
      reply.bytes = Buffer.from(QUERY_BUSY)
    }
    try {
      send(reply)
    } catch (error) {
      // An error here only says that the member has stopped.
      attempt(() => {
        this.#host.native()
        send(this.refusedReply(message.topic, error))
      })
    }
  }

  /** The cluster has stopped. */
  end(): void {
    for (const { places } of this.#responders.values()) places.end()
    this.#responders.clear()
  }
}

function isThenable(value: unknown): boolean {
  return typeof (value as { then?: unknown } | null | undefined)?.then === 'function'
}
