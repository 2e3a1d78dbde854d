/**
 * GraphQL subscriptions that hear what any server of the cluster publishes.
 *
 * @packageDocumentation
 */

import { PubSubEngine } from 'graphql-subscriptions'
import { type AnyCluster, checkedCluster } from '../any-cluster.js'
import { show } from '../common/check.js'
import { HearsayError } from '../common/errors.js'
import { isAnything } from '../common/shapes.js'
import { checkVersion } from '../common/supported.js'
import { Inbound } from '../messages/inbound.js'
import type { Namespace } from '../namespace.js'
import { topicOf } from './common/topic.js'
import { values } from './common/values.js'

checkVersion('graphql-subscriptions', 'graphql-subscriptions', ['2.0.0', '4.0.0'])

/** Options of a {@link HearsayPubSub}. */
export interface PubSubOptions {
  /** Engines of the same name hear each other. Default `graphql-subscriptions`. */
  name?: string | undefined
}

type Iterate = (this: PubSubEngine, triggers: string | readonly string[]) => unknown
interface Engine {
  asyncIterableIterator?: Iterate
  asyncIterator?: Iterate
}

function refusePattern(triggers: string | readonly string[], options: object | undefined): void {
  if (!options || !('pattern' in options) || options.pattern !== true) return
  const text = `triggers have no patterns: subscribe to each by its whole name, got ${show(triggers)}`
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
}

/** What a trigger carries: anything, unless the engine was given the types of its events. */
export type PayloadOfTrigger<Events, K extends keyof Events> = [Events[K]] extends [never]
  ? unknown
  : Events[K]

/**
 * The engine of publish and subscribe for GraphQL subscriptions, over a cluster. Like `PubSub` it can be given the types of its events:
 * `new HearsayPubSub<{ COMMENTED: { commented: Comment } }>(cluster)`.
 */
export class HearsayPubSub<
  Events extends { [event: string]: unknown } = Record<string, never>,
> extends PubSubEngine {
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #subscriptions = new Map<number, () => void>()
  #last = 0

  /** Works until the cluster ends. */
  constructor(cluster: AnyCluster, options: PubSubOptions = {}) {
    super()
    this.#space = checkedCluster(cluster).namespace(options.name ?? 'graphql-subscriptions', {
      codec: values,
    })
    this.#inbound = new Inbound(this.#space)
  }

  /**
   * Publishes to the subscribers of all servers. Resolves at once or, if over 4 MB wait to be sent, when most of that is sent. Rejects with
   * `ERR_HEARSAY_TOPIC`, `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_CODEC`, `ERR_HEARSAY_STOPPED`.
   */
  override async publish<K extends keyof Events>(
    triggerName: K & string,
    payload: PayloadOfTrigger<Events, K>,
  ): Promise<void> {
    const sent = this.#space.broadcast(topicOf(this.#space, triggerName), payload)
    if (sent.backlogged) await sent.drained()
  }

  /**
   * Resolves with the number that ends the subscription. Rejects with `ERR_HEARSAY_TOPIC`, `ERR_HEARSAY_STOPPED`, and with
   * `ERR_HEARSAY_ARGUMENT` for the option `pattern` of other engines, as a trigger is always a whole name here.
   */
  override async subscribe<K extends keyof Events>(
    triggerName: K & string,
    onMessage: (payload: never) => unknown,
    options?: object,
  ): Promise<number> {
    refusePattern(triggerName, options)
    const handler = onMessage as (payload: unknown) => unknown
    const end = this.#inbound.subscribe(topicOf(this.#space, triggerName), isAnything, (payload) =>
      handler(payload),
    )
    this.#subscriptions.set(++this.#last, end)
    return this.#last
  }

  /** The events of one or several triggers, for the `subscribe` of a resolver. Throws `ERR_HEARSAY_ARGUMENT` for the option `pattern`. */
  override asyncIterableIterator<T>(
    triggers: string | readonly string[],
    options?: object,
  ): ReturnType<typeof PubSubEngine.prototype.asyncIterableIterator<T>> {
    refusePattern(triggers, options)
    // Version 2 has it only under the older name.
    const { asyncIterableIterator, asyncIterator } = PubSubEngine.prototype as Engine
    return (asyncIterableIterator ?? asyncIterator)?.call(this, triggers) as never
  }

  /** The name of {@link HearsayPubSub.asyncIterableIterator} in version 2 of graphql-subscriptions, and in other engines. */
  asyncIterator<T>(
    triggers: string | readonly string[],
    options?: object,
  ): ReturnType<typeof PubSubEngine.prototype.asyncIterableIterator<T>> {
    return this.asyncIterableIterator(triggers, options)
  }

  /** Ends a subscription. */
  override unsubscribe(id: number): void {
    this.#subscriptions.get(id)?.()
    this.#subscriptions.delete(id)
  }
}
