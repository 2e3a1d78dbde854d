import { EventEmitter } from 'node:events'
import { noOptions } from '../common/check.js'
import { deferred } from '../common/errors.js'
import type {
  AnswerOf,
  BareQueryOf,
  BareTopicOf,
  NoSchema,
  PayloadOf,
  QueryOf,
  QueryPayloadOf,
  SchemaShape,
  TopicOf,
} from '../common/schema.js'
import type { WaitOptions } from '../common/wait.js'
import type { ClusterEvents } from '../members/events.js'
import type { AnyMember, AnyOptions } from './balancer.js'
import type { Handler, Sender } from './handlers.js'
import type { Sent } from './publisher.js'
import type { Answers, QueryOptions } from './queries.js'
import type { RespondOptions } from './responders.js'
import type { MessageRouter } from './router.js'
import type { Space } from './topic.js'

/** The calls by which members talk to each other. A cluster and its namespaces have them alike. */
export interface Messaging<S extends SchemaShape = NoSchema> {
  /** The same call for topics whose payload may be left out. */
  broadcast<T extends BareTopicOf<S>>(topic: T): Sent
  /**
   * Sends a payload to all members, this one included. Each subscriber of the topic gets it once, and the broadcasts of one sender in their
   * order. Members that are cut off for less than `broadcastRetentionMs` get it when the network is back. Throws `ERR_HEARSAY_TOPIC`,
   * `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_CODEC`, `ERR_HEARSAY_STORE_FULL`.
   */
  broadcast<T extends TopicOf<S>>(topic: T, payload: PayloadOf<S, T>): Sent

  /**
   * Calls `handler` with each payload that `broadcast` and `send` bring under a topic from now on; returns a function that ends this.
   * Throws `ERR_HEARSAY_TOPIC`. An error that a handler throws is not caught, as with any event listener of Node.js: it ends the process,
   * unless `uncaughtException` is handled. If a handler returns a promise that rejects, that is an unhandled rejection.
   */
  subscribe<T extends TopicOf<S>>(
    topic: T,
    handler: (payload: PayloadOf<S, T>, sender: Sender) => unknown,
  ): () => void

  /** The same call for topics whose payload may be left out. */
  send<T extends BareTopicOf<S>>(
    member: string,
    topic: T,
    payload?: undefined,
    options?: WaitOptions,
  ): Promise<void>
  /**
   * Sends a payload to one member, whose subscribers of the topic get it at most once. Resolves when its process has received it. Rejects
   * with `ERR_HEARSAY_TIMEOUT` after `timeoutMs` (5,000), `ERR_HEARSAY_UNKNOWN_MEMBER`, `ERR_HEARSAY_STOPPED`, an `AbortError`, and as
   * `broadcast` throws.
   */
  send<T extends TopicOf<S>>(
    member: string,
    topic: T,
    payload: PayloadOf<S, T>,
    options?: WaitOptions,
  ): Promise<void>

  /** The same call for topics whose payload may be left out. */
  query<T extends BareQueryOf<S>>(
    topic: T,
    payload?: undefined,
    options?: QueryOptions,
  ): Answers<AnswerOf<S, T>>
  /**
   * Asks all living members that the filter matches, this one included, and gives each answer when it arrives. Members without a responder
   * are left out. An answer has an `error` instead of a value if the responder threw (`ERR_HEARSAY_RESPONDER`), if its queue is full
   * (`ERR_HEARSAY_BUSY`), or if the member has not answered within `timeoutMs` (5,000; `ERR_HEARSAY_NO_ANSWER`). Throws as `broadcast`, and
   * `ERR_HEARSAY_TAGS`.
   */
  query<T extends QueryOf<S>>(
    topic: T,
    payload: QueryPayloadOf<S, T>,
    options?: QueryOptions,
  ): Answers<AnswerOf<S, T>>

  /** The same call for topics whose payload may be left out. */
  request<T extends BareQueryOf<S>>(
    member: string | AnyMember,
    topic: T,
    payload?: undefined,
    options?: AnyOptions,
  ): Promise<Awaited<AnswerOf<S, T>>>
  /**
   * Asks one member, which may be this one, and resolves with what its responder of the topic returns. The responder runs at most once.
   * Rejects with `ERR_HEARSAY_RESPONDER` if it threw, `ERR_HEARSAY_NO_ANSWER` if there is none, `ERR_HEARSAY_TIMEOUT` after `timeoutMs`
   * (5,000), `ERR_HEARSAY_UNKNOWN_MEMBER` if the member is unknown, dies or leaves, `ERR_HEARSAY_BUSY`, `ERR_HEARSAY_STOPPED`, an
   * `AbortError`, and as `broadcast` throws. `mayHaveRun` of the error says whether the responder may have run. The `cause` of
   * `ERR_HEARSAY_RESPONDER` has the `name`, `code` and `message` of the responder's error.
   *
   * With `{ tags }` instead of a name, one member that has these tags is asked: of two random ones the one with less work. If it refuses
   * the request, is leaving or has no responder, another one is asked. While all refuse, the request waits here. If no member takes it in
   * time, it rejects with `ERR_HEARSAY_BUSY`, and no responder has run.
   */
  request<T extends QueryOf<S>>(
    member: string | AnyMember,
    topic: T,
    payload: QueryPayloadOf<S, T>,
    options?: AnyOptions,
  ): Promise<Awaited<AnswerOf<S, T>>>

  /**
   * Answers the requests and queries of a topic, which can have one responder on each member; returns a function that ends this. `options`
   * limits how many run and wait here at a time; further ones are refused with `ERR_HEARSAY_BUSY`. Throws `ERR_HEARSAY_TOPIC`.
   */
  respond<T extends QueryOf<S>>(
    topic: T,
    responder: (payload: QueryPayloadOf<S, T>, sender: Sender) => AnswerOf<S, T> | Promise<AnswerOf<S, T>>,
    options?: RespondOptions,
  ): () => void
}

/** @internal Where the calls go: the cluster's {@link MessageRouter}, and the namespace whose topics they use. */
export interface MessagingTarget {
  router: MessageRouter
  space?: Space
}

/** Mixes the methods of {@link Messaging} into a class. Each one adds tracing and delegates to the router. */
function withMessaging(Base: new () => object): new (target: () => MessagingTarget) => object {
  return class extends Base {
    readonly #target: () => MessagingTarget

    constructor(target: () => MessagingTarget) {
      super()
      this.#target = target
    }

    broadcast(topic: string, payload?: unknown, options?: unknown): Sent {
      noOptions('broadcast', options)
      const { router, space } = this.#target()
      if (!router.tracing.tracesCalls) return router.broadcast(topic, payload, space)
      return router.tracing.call(router.describe('broadcast', topic, space), (context) =>
        router.broadcast(topic, payload, space, context),
      )
    }

    subscribe(topic: string, handler: Handler, options?: unknown): () => void {
      noOptions('subscribe', options)
      const { router, space } = this.#target()
      return router.subscribe(topic, handler, space)
    }

    async send(member: string, topic: string, payload?: unknown, options?: WaitOptions): Promise<void> {
      const { router, space } = this.#target()
      if (!router.tracing.tracesCalls) return await router.send(member, topic, payload, options, space)
      await router.tracing.call(router.describe('send', topic, space, member), (context) =>
        router.send(member, topic, payload, options, space, context),
      )
    }

    query(topic: string, payload?: unknown, options?: QueryOptions): Answers {
      const { router, space } = this.#target()
      if (!router.tracing.tracesCalls) return router.query(topic, payload, options, space)
      let answers: Answers | undefined
      const call = router.tracing.call(router.describe('query', topic, space), (context) => {
        const finished = deferred<void>()
        // If the call throws, this promise is never returned.
        finished.promise.catch(() => {})
        answers = router.query(topic, payload, options, space, context, finished)
        return finished.promise
      })
      // The caller reads errors from the answers.
      call.catch(() => {})
      return answers as Answers
    }

    request(
      member: string | AnyMember,
      topic: string,
      payload?: unknown,
      options?: AnyOptions,
    ): Promise<unknown> {
      const { router, space } = this.#target()
      if (!router.tracing.tracesCalls) return router.request(member, topic, payload, options, space)
      return router.tracing.call(router.describe('request', topic, space, member), (context) =>
        router.request(member, topic, payload, options, space, context),
      )
    }

    respond(topic: string, responder: Handler, options?: RespondOptions): () => void {
      const { router, space } = this.#target()
      return router.respond(topic, responder, options, space)
    }
  }
}

/** A class with the calls of {@link Messaging}. Its constructor takes a function that returns a `MessagingTarget`. */
type MessagingClass<Base> = abstract new <S extends SchemaShape = NoSchema>(
  target: () => object,
) => Base & Messaging<S>

/** What a namespace extends. */
export const MessagingObject: MessagingClass<unknown> = withMessaging(Object) as never
/** What a cluster extends. */
export const MessagingEmitter: MessagingClass<EventEmitter<ClusterEvents>> = withMessaging(
  EventEmitter,
) as never
