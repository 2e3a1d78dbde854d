import { rejectOptions } from '../common/check.ts'
import { Emitter } from '../common/emitter.ts'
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
} from '../common/schema.ts'
import type { WaitOptions } from '../common/wait.ts'
import type { ClusterEvents } from '../members/events.ts'
import type { AnyMember, AnyOptions } from './balancer.ts'
import type { Caller } from './caller.ts'
import type { Handler, Sender } from './handlers.ts'
import type { Sent } from './publisher.ts'
import type { Answers, QueryOptions } from './queries.ts'
import type { RespondOptions } from './responders.ts'
import type { MessageRouter } from './router.ts'
import type { Space } from './topic.ts'

/** Pub/sub and RPC, available on a cluster and on each of its namespaces. */
export interface Messaging<S extends SchemaShape = NoSchema> {
  /** Publishes a message without a payload to the topic's subscribers on all members, including this one. */
  broadcast<T extends BareTopicOf<S>>(topic: T): Sent
  /**
   * Publishes a message to the topic's subscribers on all members, including this one.
   *
   * Delivery is at most once, and in order for each sender. After a partition shorter than
   * `broadcastRetentionMs`, members receive what they missed. A member that loses broadcasts emits `lagged`.
   *
   * @throws `ERR_HEARSAY_TOPIC` unless the topic has 1 to 256 bytes, `ERR_HEARSAY_VALUE` if the payload
   * exceeds `limits.valueBytesMax` (default 1 MiB), `ERR_HEARSAY_CODEC`, `ERR_HEARSAY_STORE_FULL` or
   * `ERR_HEARSAY_STOPPED`.
   * @example
   * ```ts
   * const { backlogged, drained } = cluster.broadcast('user.changed', { id: 42 })
   * if (backlogged) await drained()
   * ```
   */
  broadcast<T extends TopicOf<S>>(topic: T, payload: PayloadOf<S, T>): Sent

  /**
   * Subscribes to future `broadcast` and `send` messages on a topic, and returns a function that
   * unsubscribes.
   *
   * As with an `EventEmitter`, an error in `handler` becomes an uncaught exception, and a rejected promise an
   * unhandled rejection. All subscribers in a process share the payload object.
   *
   * A member can subscribe to 1,000,000 topics. A new subscriber can still get broadcasts that were in
   * flight, or queued for this member. All calls of `handler` run in the `AsyncLocalStorage` context of this
   * call.
   *
   * @throws `ERR_HEARSAY_TOPIC` unless the topic has 1 to 256 bytes, or `ERR_HEARSAY_STOPPED`.
   * @example
   * ```ts
   * const unsubscribe = cluster.subscribe('user.changed', (payload, { from }) => console.log(from, payload))
   * ```
   */
  subscribe<T extends TopicOf<S>>(
    topic: T,
    handler: (payload: PayloadOf<S, T>, sender: Sender) => unknown,
  ): () => void

  /** Sends a message without a payload to the topic's subscribers on one member. */
  send<T extends BareTopicOf<S>>(
    member: string,
    topic: T,
    payload?: undefined,
    options?: WaitOptions,
  ): Promise<void>
  /**
   * Sends a message to the topic's subscribers on one member, and resolves when that process has received it.
   *
   * Delivery is at most once. The call also resolves if there is no subscriber, so use `request` to confirm
   * that a message was handled.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` after `timeoutMs` (default 5,000), `ERR_HEARSAY_UNKNOWN_MEMBER`, an
   * `AbortError`, or the errors of `broadcast`. Check the error's `mayHaveRun` before you retry.
   * @example
   * ```ts
   * await cluster.send('worker-3', 'jobs', { id: 7 })
   * ```
   */
  send<T extends TopicOf<S>>(
    member: string,
    topic: T,
    payload: PayloadOf<S, T>,
    options?: WaitOptions,
  ): Promise<void>

  /**
   * Sends a request without a payload to all live members that match `filter`, and yields their answers as
   * they arrive.
   */
  query<T extends BareQueryOf<S>>(
    topic: T,
    payload?: undefined,
    options?: QueryOptions,
  ): Answers<AnswerOf<S, T>>
  /**
   * Sends a request to all live members that match `filter`, including this one, and yields their answers as
   * they arrive.
   *
   * Members without a responder are skipped. An answer has an `error` instead of a `value` if the responder
   * threw (`ERR_HEARSAY_RESPONDER`) or its queue is full (`ERR_HEARSAY_BUSY`). A member that dies, leaves or
   * exceeds `timeoutMs` (default 5,000) yields `ERR_HEARSAY_NO_ANSWER`.
   *
   * @throws `ERR_HEARSAY_TAGS`, or the errors of `broadcast`.
   * @example
   * ```ts
   * for await (const { from, value, error } of cluster.query('disk-free', '/var')) {
   *   console.log(from, error ? error.code : value)
   * }
   * ```
   */
  query<T extends QueryOf<S>>(
    topic: T,
    payload: QueryPayloadOf<S, T>,
    options?: QueryOptions,
  ): Answers<AnswerOf<S, T>>

  /** Calls the topic's responder on one member without a payload, and resolves with its result (RPC). */
  request<T extends BareQueryOf<S>>(
    member: string | AnyMember,
    topic: T,
    payload?: undefined,
    options?: AnyOptions,
  ): Promise<Awaited<AnswerOf<S, T>>>
  /**
   * Calls the topic's responder on one member, and resolves with its result (RPC).
   *
   * The responder runs at most once, unless you set `idempotent`. The error's `mayHaveRun` says whether it
   * may have run.
   *
   * Pass `{ tags }` instead of a name to load-balance over the live members with those tags. hearsay picks
   * two at random and uses the less busy one. It tries another member if that one is busy, is leaving or has
   * no responder, and queues the request while all are.
   *
   * @throws `ERR_HEARSAY_RESPONDER` if the responder threw; `cause` has that error's `name`, `code` and
   * `message`.
   * @throws `ERR_HEARSAY_NO_ANSWER` if the member has no responder, or `ERR_HEARSAY_UNKNOWN_MEMBER` if it is
   * unknown, dies or leaves.
   * @throws `ERR_HEARSAY_TIMEOUT` after `timeoutMs` (default 5,000), `ERR_HEARSAY_BUSY` if no member accepted
   * the request, an `AbortError`, or the errors of `broadcast`.
   * @example
   * ```ts
   * const free = await cluster.request('db-1', 'disk-free', '/var', { timeoutMs: 1_000 })
   * const pdf = await cluster.request({ tags: { role: 'pdf' } }, 'render', { id: 7 }, { idempotent: true })
   * ```
   */
  request<T extends QueryOf<S>>(
    member: string | AnyMember,
    topic: T,
    payload: QueryPayloadOf<S, T>,
    options?: AnyOptions,
  ): Promise<Awaited<AnswerOf<S, T>>>

  /**
   * Registers this member's responder for the requests and queries on a topic, and returns a function that
   * removes it.
   *
   * Requests beyond `concurrency` and `queueMax` are rejected with `ERR_HEARSAY_BUSY`. A request does not start
   * once its caller has reported a timeout or an abort, and a running responder sees that in `caller.signal`.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` if the topic already has a responder on this member, `ERR_HEARSAY_TOPIC`
   * or `ERR_HEARSAY_STOPPED`.
   * @example
   * ```ts
   * import { statfs } from 'node:fs/promises'
   *
   * cluster.respond('disk-free', async (path) => (await statfs(String(path))).bavail, { concurrency: 4 })
   * ```
   */
  respond<T extends QueryOf<S>>(
    topic: T,
    responder: (payload: QueryPayloadOf<S, T>, caller: Caller) => AnswerOf<S, T> | Promise<AnswerOf<S, T>>,
    options?: RespondOptions,
  ): () => void
}

/**
 * @internal The target of messaging calls: the cluster's {@link MessageRouter}, and the namespace of their
 * topics.
 */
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
      rejectOptions('broadcast', options, 'remove them, or pass a timeout to `reached` of its result')
      const { router, space } = this.#target()
      if (!router.tracing.tracesCalls) return router.broadcast(topic, payload, space)
      return router.tracing.call(router.describe('broadcast', topic, space), (context) =>
        router.broadcast(topic, payload, space, context),
      )
    }

    subscribe(topic: string, handler: Handler, options?: unknown): () => void {
      rejectOptions('subscribe', options, 'remove them, and call the returned function to unsubscribe')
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
        const finished = Promise.withResolvers<void>()
        // If `router.query` throws, nothing else handles this promise's rejection.
        finished.promise.catch(() => {})
        answers = router.query(topic, payload, options, space, context, finished)
        return finished.promise
      })
      // The caller gets errors through the answers instead.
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

/**
 * A class with the calls of {@link Messaging}. Its constructor takes a function that returns a
 * `MessagingTarget`.
 */
type MessagingClass<Base> = abstract new <S extends SchemaShape = NoSchema>(
  target: () => object,
) => Base & Messaging<S>

/** The base class of `Namespace`. */
export const MessagingObject: MessagingClass<unknown> = withMessaging(Object) as never
/** The base class of `Cluster`. */
export const MessagingEmitter: MessagingClass<Emitter<ClusterEvents>> = withMessaging(Emitter) as never
