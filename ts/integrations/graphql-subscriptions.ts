/**
 * A cluster-wide pub/sub engine for graphql-subscriptions.
 *
 * @packageDocumentation
 */

import { PubSubEngine } from 'graphql-subscriptions'
import type { ClusterSource } from '../any-cluster.ts'
import { knownOptions, show } from '../common/check.ts'
import { HearsayError, stoppedError } from '../common/errors.ts'
import { checkVersion } from '../common/supported.ts'
import type { FirstUse } from '../first-use.ts'
import { type OnStop, stopsOf } from './common/stop.ts'
import { type Subscribers, subscribersOn } from './common/subscribers.ts'

checkVersion('graphql-subscriptions')

/** Options of a {@link HearsayPubSub}. */
export interface PubSubOptions {
  /** Engines with the same name share their events. Default `graphql-subscriptions`. */
  name?: string | undefined
}

type Iterate = (this: PubSubEngine, triggers: string | readonly string[]) => unknown
interface Engine {
  asyncIterableIterator?: Iterate
  asyncIterator?: Iterate
}

function rejectPattern(triggers: string | readonly string[], options: object | undefined): void {
  if (!options || !('pattern' in options) || options.pattern !== true) return
  const text = `trigger patterns are not supported: subscribe to each trigger by its full name, got ${show(triggers)}`
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
}

/** Makes an iterator of graphql-subscriptions fail when the member stops. By itself it can only complete. */
function failingAtStop<T>(iterator: Required<AsyncIterator<T>>, onStop: OnStop): AsyncIterableIterator<T> {
  const pendingReads = new Set<(error: unknown) => void>()
  let hasStopped = false
  let cancelFailure: (() => void) | undefined
  async function close(): Promise<IteratorReturnResult<undefined>> {
    cancelFailure?.()
    cancelFailure = () => {}
    // It rejects if the subscription has failed, which `next` has reported.
    await iterator.return().catch(() => {})
    return { done: true, value: undefined }
  }
  function fail(): void {
    hasStopped = true
    for (const reject of pendingReads) reject(stoppedError())
    void close()
  }
  return {
    next() {
      if (hasStopped) return Promise.reject(stoppedError())
      // The host's iterator subscribes at its first read too.
      cancelFailure ??= onStop(fail)
      const { promise, resolve, reject } = Promise.withResolvers<IteratorResult<T>>()
      pendingReads.add(reject)
      iterator
        .next()
        .then(resolve, (error) => close().then(() => reject(error)))
        .finally(() => pendingReads.delete(reject))
      return promise
    },
    return: close,
    throw: (error) => close().then(() => Promise.reject(error)),
    [Symbol.asyncIterator]() {
      return this
    },
  }
}

/** The payload type of a trigger: `unknown` unless the engine has event types. */
export type PayloadOfTrigger<Events, K extends keyof Events> = [Events[K]] extends [never]
  ? unknown
  : Events[K]

/**
 * A `PubSubEngine` for GraphQL subscriptions that delivers events to the subscribers on all servers.
 *
 * @example
 * ```ts
 * import { HearsayPubSub } from 'hearsay/graphql-subscriptions'
 *
 * const pubsub = new HearsayPubSub<{ COMMENTED: { commented: string } }>(cluster)
 * const Subscription = { commented: { subscribe: () => pubsub.asyncIterableIterator('COMMENTED') } }
 * await pubsub.publish('COMMENTED', { commented: 'Well said' })
 * ```
 */
export class HearsayPubSub<
  Events extends { [event: string]: unknown } = Record<string, never>,
> extends PubSubEngine {
  readonly #subscribers: FirstUse<Subscribers>
  readonly #onStop: OnStop
  readonly #subscriptions = new Map<number, () => void>()
  #lastId = 0

  /** Creates an engine that works until the member stops. */
  constructor(cluster: ClusterSource, options: PubSubOptions = {}) {
    super()
    this.#subscribers = subscribersOn(
      cluster,
      knownOptions(options, ['name']).name ?? 'graphql-subscriptions',
    )
    this.#onStop = stopsOf(cluster)
  }

  /**
   * Publishes an event to the subscribers on all servers, and calls those on this server immediately. It waits
   * only for backpressure, when over 4 MiB are queued.
   *
   * @throws `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_CODEC` or `ERR_HEARSAY_STOPPED`.
   */
  override async publish<K extends keyof Events>(
    triggerName: K & string,
    payload: PayloadOfTrigger<Events, K>,
  ): Promise<void> {
    await this.#subscribers.use((subscribers) => {
      const sent = subscribers.publish(triggerName, payload)
      return sent.backlogged ? sent.drained() : undefined
    })
  }

  /**
   * Subscribes to a trigger, and resolves with the ID for `unsubscribe`.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` for the unsupported `pattern` option, or `ERR_HEARSAY_STOPPED`.
   */
  override async subscribe<K extends keyof Events>(
    triggerName: K & string,
    onMessage: (payload: never) => unknown,
    options?: object,
  ): Promise<number> {
    rejectPattern(triggerName, options)
    const handler = onMessage as (payload: unknown) => unknown
    const unsubscribe = this.#subscribers.listen((subscribers) => subscribers.add(triggerName, handler))
    this.#subscriptions.set(++this.#lastId, unsubscribe)
    return this.#lastId
  }

  /**
   * Iterates over the events of one or more triggers, for the `subscribe` function of a resolver.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` for the unsupported `pattern` option. The loop throws `ERR_HEARSAY_STOPPED` when
   * the member stops.
   */
  override asyncIterableIterator<T>(
    triggers: string | readonly string[],
    options?: object,
  ): ReturnType<typeof PubSubEngine.prototype.asyncIterableIterator<T>> {
    rejectPattern(triggers, options)
    // graphql-subscriptions 2 calls this method `asyncIterator`.
    const { asyncIterableIterator, asyncIterator } = PubSubEngine.prototype as Engine
    const iterator = (asyncIterableIterator ?? asyncIterator)?.call(this, triggers)
    return failingAtStop(iterator as never, this.#onStop) as never
  }

  /**
   * An alias of {@link HearsayPubSub.asyncIterableIterator}, for code written against
   * graphql-subscriptions 2.
   */
  asyncIterator<T>(
    triggers: string | readonly string[],
    options?: object,
  ): ReturnType<typeof PubSubEngine.prototype.asyncIterableIterator<T>> {
    return this.asyncIterableIterator(triggers, options)
  }

  /** Cancels a subscription. */
  override unsubscribe(id: number): void {
    this.#subscriptions.get(id)?.()
    this.#subscriptions.delete(id)
  }
}
