import type { AnyCluster, ClusterSource } from '../../any-cluster.ts'
import { bound } from '../../common/context.ts'
import { throwLater } from '../../common/errors.ts'
import { isAnything } from '../../common/shapes.ts'
import { FirstUse } from '../../first-use.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Sent } from '../../messages/publisher.ts'
import type { Namespace } from '../../namespace.ts'
import { shared } from './shared.ts'
import { topicOf } from './topic.ts'
import { values } from './values.ts'

type Handler = (payload: unknown) => unknown

/**
 * Pub/sub that calls this member's subscribers during `publish`, as an in-process emitter does. A broadcast
 * reaches them only later, when the caller may have subscribed or unsubscribed.
 */
export class Subscribers {
  readonly #selfName: string
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #handlers = new Map<string, Set<Handler>>()
  /** The running delivery, and those of the events that its handlers publish, which must not overtake it. */
  readonly #deliveries: [handlers: Handler[], payload: unknown][] = []

  constructor(cluster: AnyCluster, name: string) {
    this.#selfName = cluster.self.name
    this.#space = cluster.namespace(name, { codec: values })
    this.#inbound = new Inbound(this.#space)
  }

  /** Throws the errors of `broadcast`. An error of a handler is an uncaught exception, as on other members. */
  publish(name: string, payload: unknown): Sent {
    const topic = this.#topicOf(name)
    const sent = this.#space.broadcast(topic, payload)
    const handlers = this.#handlers.get(topic)
    // Local subscribers get a copy too, so that a payload looks the same on every server.
    if (handlers !== undefined) this.#deliver([...handlers], values.decode(values.encode(payload)))
    return sent
  }

  /** Returns the function that unsubscribes. */
  add(name: string, handler: Handler): () => void {
    const topic = this.#topicOf(name)
    const unsubscribe = this.#inbound.subscribe(topic, isAnything, (payload, { from }) =>
      from === this.#selfName ? undefined : handler(payload),
    )
    const local = bound(handler)
    const handlers = this.#handlers.getOrInsertComputed(topic, () => new Set<Handler>()).add(local)
    return () => {
      unsubscribe()
      if (handlers.delete(local) && handlers.size === 0) this.#handlers.delete(topic)
    }
  }

  #deliver(...delivery: [handlers: Handler[], payload: unknown]): void {
    const isNested = this.#deliveries.length > 0
    this.#deliveries.push(delivery)
    if (isNested) return
    for (const [handlers, payload] of this.#deliveries) {
      for (const handler of handlers) {
        try {
          handler(payload)
        } catch (error) {
          throwLater(error)
        }
      }
    }
    this.#deliveries.length = 0
  }

  /** Emitters also accept numbers, such as the members of an enum. */
  #topicOf(name: string): string {
    return topicOf(this.#space, typeof name === 'number' ? String(name) : name)
  }
}

const sharedSubscribers = shared('subscribers', (cluster: AnyCluster, name) => new Subscribers(cluster, name))

/** Opens the subscribers of the namespace `name` once the cluster is running. */
export const subscribersOn = (source: ClusterSource, name: string): FirstUse<Subscribers> =>
  new FirstUse(source, (cluster) => sharedSubscribers(cluster, name))
