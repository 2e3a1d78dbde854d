import { MemberEvent, type NativeEvent } from '../addon/packed.ts'
import { DEFAULT_TIMEOUT_MS } from '../addon/pending.ts'
import { checkName } from '../common/check.ts'
import { callAddon, codeOf, copyWithCurrentStack, stoppedError, traced } from '../common/errors.ts'
import type { Outcome } from '../common/latencies.ts'
import type { Member } from '../common/member.ts'
import type { RoundTrips } from '../common/round-trips.ts'
import type { Telemetry } from '../common/telemetry.ts'
import { performance } from '../common/timers.ts'
import { isInternal, type Operation, type Tracing } from '../common/tracing.ts'
import { checkWait, type WaitOptions } from '../common/wait.ts'
import type { BalancerHost } from './balancer.ts'
import { type AnyMember, type AnyOptions, LoadBalancer, type SendRequest } from './balancer.ts'
import { isConnectionless } from './connectionless.ts'
import { CONTEXT_TOPIC, type Incoming, unwrap } from './envelope.ts'
import { checkHandler, type Handler } from './handlers.ts'
import { memberListReader } from './member-list.ts'
import { checkNamedRequest } from './named-request.ts'
import { isResponderOptional } from './optional-responder.ts'
import { wantsPayloadBytes } from './payload-bytes.ts'
import { Publisher, type PublisherHost, type Sent } from './publisher.ts'
import { type Answers, checkQueryOptions, Queries, type QueryOptions } from './queries.ts'
import { readReply } from './replies.ts'
import { type Reply, Requests } from './requests.ts'
import { ResponderLimit } from './responder-limit.ts'
import { checkRespondOptions, Responders, type RespondersHost, type RespondOptions } from './responders.ts'
import { Subscriptions, type SubscriptionsHost } from './subscriptions.ts'
import { Taps } from './taps.ts'
import {
  type Encoding,
  encodeTopicPayload,
  isOperatorTopic,
  OPERATOR_SPACE,
  resolveTopic,
  runsLate,
  type Space,
} from './topic.ts'
import type { TopicMap } from './topic-map.ts'
import { MessageTransport } from './transport.ts'

/**
 * @internal What {@link MessageRouter} needs from its cluster. The inherited callback `undecodable` is called
 * only for payloads on the topics of operators.
 */
export interface RouterHost extends Encoding, PublisherHost, RespondersHost, SubscriptionsHost {
  telemetry: Telemetry
  roundTrips: RoundTrips
  view: BalancerHost['view']
}

/**
 * @internal Connects the messaging API to the addon. Outbound, it validates a call, resolves its topic and
 * encodes its payload. Inbound, it routes each message or event to the part that handles it.
 *
 * In all calls, `space` is the caller's namespace and `context` is the encoded trace context to send.
 */
export class MessageRouter {
  readonly transport: MessageTransport
  readonly tracing: Tracing
  readonly taps: Taps = new Taps()
  readonly #host: RouterHost
  readonly #publisher: Publisher
  readonly #subscriptions: Subscriptions
  readonly #requests: Requests
  readonly #balancer: LoadBalancer
  readonly #queries: Queries
  readonly #responders: Responders

  constructor(host: RouterHost) {
    this.#host = host
    this.tracing = host.telemetry.tracing
    this.#responders = new Responders(host, this.tracing, () => this.transport.flush())
    this.#subscriptions = new Subscriptions(host, this.tracing)
    this.#queries = new Queries(() => host.native())
    this.transport = new MessageTransport({
      native: () => host.native(),
      name: host.name,
      onBroadcast: (message, thrown) => this.#subscriptions.deliver(message, thrown),
      onRequest: (message) => this.#requests.handleRequest(this.#unwrap(message)),
      wouldOverflow: (requests) => this.#responders.wouldOverflow(requests),
      onAnswer: (message) => this.#requests.handleAnswer(message),
    })
    this.#publisher = new Publisher(host, this.transport)
    this.#requests = new Requests({
      native: () => host.native(),
      name: host.name,
      flushBatched: () => this.transport.flushBatched(),
      afterReads: (act) => this.transport.afterReads(act),
      respond: (message) => this.#responders.runRequest(message),
      respondLocally: (message, call) => this.#responders.run(message, 'request', call),
      cancellations: this.#responders.cancellations,
      unsendableReply: (topic, error) => this.#responders.unsendableReply(topic, error),
    })
    this.#balancer = new LoadBalancer({
      name: host.name,
      members: memberListReader(() => callAddon(host.native(), (n) => n.members())),
      load: (member) => this.#requests.load(member),
      roundTrips: host.roundTrips,
      limitReached: host.limitReached,
      view: host.view,
      random: Math.random,
    })
  }

  /** Describes a call for tracing, before its arguments are validated. */
  describe(operation: Operation['operation'], topic: unknown, space?: Space, member?: unknown): Operation {
    const peer = typeof member === 'string' ? member : undefined
    const namespace = space?.name ?? (isOperatorTopic(topic) ? OPERATOR_SPACE : undefined)
    return {
      operation,
      self: this.#host.name,
      namespace,
      topic: typeof topic === 'string' ? topic : '',
      peer,
    }
  }

  broadcast(name: string, payload: unknown, space?: Space, context?: string): Sent {
    const topic = resolveTopic(name, space, this.#host)
    const bytes = encodeTopicPayload(topic, payload)
    this.taps.notify?.('broadcast', topic, bytes)
    return this.#publisher.broadcast(topic.full, bytes, this.#subscriptions.has(topic.full), context)
  }

  subscribe(name: string, handler: Handler, space?: Space): () => void {
    checkHandler(handler)
    const native = this.#host.native()
    return this.#subscriptions.add(native, resolveTopic(name, space, this.#host), handler)
  }

  async send(
    member: string,
    name: string,
    payload: unknown,
    options?: WaitOptions,
    space?: Space,
    context?: string,
  ): Promise<void> {
    const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checkWait(options, 'send')
    checkName(member)
    const topic = resolveTopic(name, space, this.#host)
    const bytes = encodeTopicPayload(topic, payload)
    this.taps.notify?.('send', topic, bytes, member)
    await this.#publisher.send(member, topic.full, bytes, timeoutMs, signal, context)
  }

  async request(
    member: string | AnyMember,
    name: string,
    payload: unknown,
    options?: AnyOptions,
    space?: Space,
    context?: string,
  ): Promise<unknown> {
    const topic = resolveTopic(name, space, this.#host)
    const { full, short, namespace } = topic
    const startedAt = performance.now()
    let outcome: Outcome = 'error'
    try {
      let answer: unknown
      // An object from `members()` has tags too, but must not be mistaken for a tag selector.
      if (typeof member === 'object' && member !== null && !('name' in member)) {
        const encoded = encodeTopicPayload(topic, payload)
        // Copy the bytes of a custom codec, which may reuse its buffer before a retry sends them again.
        const bytes = topic.codec === 'json' ? encoded : Buffer.from(encoded)
        this.#host.native()
        const delivery = { context, runsLate: runsLate(topic, space) }
        const send: SendRequest = async (to, timeoutMs, signal) => {
          this.taps.notify?.('request', topic, bytes, to)
          return readReply(to, topic, await this.#requests.send(to, full, bytes, timeoutMs, signal, delivery))
        }
        answer = await traced(this.#balancer.request(member, full, options, send))
      } else {
        const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } =
          options === undefined ? {} : checkNamedRequest(options)
        checkName(member)
        const bytes = encodeTopicPayload(topic, payload)
        this.taps.notify?.('request', topic, bytes, member)
        const delivery = {
          context,
          isConnectionless: isConnectionless(options),
          runsLate: runsLate(topic, space),
        }
        let reply: Reply
        try {
          reply = await this.#requests.send(member, full, bytes, timeoutMs, signal, delivery)
        } catch (error) {
          throw copyWithCurrentStack(error)
        }
        answer = readReply(member, topic, reply)
      }
      outcome = 'ok'
      return answer
    } catch (error) {
      if (codeOf(error) === 'ERR_HEARSAY_NO_ANSWER' && isResponderOptional(options)) outcome = 'ok'
      throw error
    } finally {
      if (!isInternal(namespace)) this.#host.telemetry.requests.record(namespace ?? short, outcome, startedAt)
    }
  }

  /** Starts a query. `finished` settles when the query ends, for tracing. */
  query(
    name: string,
    payload: unknown,
    options?: QueryOptions,
    space?: Space,
    context?: string,
    finished?: PromiseWithResolvers<void>,
  ): Answers {
    const checked = checkQueryOptions(options)
    const topic = resolveTopic(name, space, this.#host)
    const bytes = encodeTopicPayload(topic, payload)
    this.taps.notify?.('query', topic, bytes)
    return this.#queries.start(topic, bytes, checked, context, finished)
  }

  respond(name: string, responder: Handler, options?: RespondOptions, space?: Space): () => void {
    checkHandler(responder)
    const limit = new ResponderLimit(checkRespondOptions(options))
    const topic = resolveTopic(name, space, this.#host)
    const settings = { limit, wantsBytes: wantsPayloadBytes(options), runsLate: runsLate(topic, space) }
    return this.#responders.add(topic, responder, settings)
  }

  /** The topics that have subscribers and those that have a responder, by their names on the wire. */
  listenedTopics(): TopicMap[] {
    return [this.#subscriptions.topics, this.#responders.topics]
  }

  /** See `Cluster.discover`. */
  discover(selector: AnyMember): Member[] {
    return this.#balancer.discover(selector)
  }

  /** Makes `discover` and the next load-balanced request read the member list again. */
  refreshMembers(): void {
    this.#balancer.invalidateMembers()
  }

  /** Routes an event of the addon. Errors that subscribers throw are added to `thrown`. */
  handleEvent(event: NativeEvent, thrown: unknown[]): void {
    if (event instanceof MemberEvent) this.#balancer.handleMemberEvent(event)
    switch (event.type) {
      case 'broadcast':
        this.#subscriptions.deliver(event.message, thrown)
        break
      case 'mail':
        this.#subscriptions.deliver({ ...this.#unwrap(event.message), isDirect: true }, thrown)
        break
      case 'memberJoined':
      case 'memberDied':
      case 'memberLeft':
        this.#requests.handleMemberEvent(event)
        break
      case 'query':
        void this.#responders.answerQuery(event.query, this.#unwrap(event.message))
        break
      case 'answer':
        this.#queries.handleAnswer(event.query, event.answer)
        break
      case 'queryEnded':
        this.#queries.finish(event.query, event.gone, event.silent)
        break
      case 'drained':
        this.#publisher.handleDrained()
        break
    }
  }

  /**
   * Delivers the messages that arrived during `Cluster.start`. Errors that subscribers throw are added to
   * `thrown`.
   */
  deliverBuffered(thrown: unknown[]): void {
    this.#subscriptions.deliverBuffered(thrown)
  }

  /** Called when the cluster stops: rejects pending requests and finishes queries. */
  end(): void {
    this.#queries.end()
    this.#subscriptions.end()
    this.#responders.end()
    this.#balancer.end(stoppedError())
    this.#requests.end()
    this.transport.end()
  }

  /**
   * Takes a message out of the envelope that carries its trace context, if it has one. A malformed envelope
   * is returned unchanged, and reaches no handler because its topic is reserved.
   */
  #unwrap<M extends Incoming>(message: M): M {
    if (message.topic !== CONTEXT_TOPIC) return message
    const inner = unwrap(message)
    if (inner === undefined) this.tracing.counts.malformed++
    return inner ?? message
  }
}
