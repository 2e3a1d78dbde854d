import type { AnyCluster } from '../../any-cluster.js'
import { type EventLog, eventLogOf } from './event-log.js'

/** Options of {@link HearsayEvents}. */
export interface EventsOptions {
  /** Servers with the same name share their events. Default `events`. */
  name?: string | undefined
  /** How long events are retained for reconnecting clients, in milliseconds. Default 60,000. */
  keepMs?: number | undefined
  /** Memory limit for retained events in this process, in bytes. The oldest are evicted first. Default 64,000,000. */
  keepBytesMax?: number | undefined
}

/** Options of {@link HearsayEvents.subscribe}. */
export interface SubscribeOptions {
  /** The ID of the last event that the client received from any server. Later events are replayed first. */
  lastEventId?: string | null | undefined
  /** Aborting this signal cancels the subscription with an `AbortError`. */
  signal?: AbortSignal | undefined
}

/**
 * Resumable pub/sub, as for tRPC subscriptions: a client that reconnects to any server continues after its last event ID.
 *
 * Each server retains the events that it publishes, and those of the topics that it subscribes to.
 *
 * @example
 * ```ts
 * import { HearsayEvents } from 'hearsay/pubsub'
 *
 * const events = new HearsayEvents<{ chat: string }>(cluster)
 * await events.publish('chat', 'hello')
 *
 * async function* onChat(lastEventId?: string) {
 *   for await (const [id, text] of events.subscribe('chat', { lastEventId })) yield { id, text }
 * }
 * ```
 */
export class HearsayEvents<Events extends object = Record<string, unknown>> {
  readonly #log: EventLog

  /** Creates an instance that works until the member stops. */
  constructor(cluster: AnyCluster, options: EventsOptions = {}) {
    const { name = 'events', keepMs = 60_000, keepBytesMax = 64_000_000 } = options
    this.#log = eventLogOf(cluster, name)
    this.#log.keep(keepMs, keepBytesMax)
  }

  /**
   * Publishes an event to the subscribers on all servers. It waits only for backpressure, when over 4 MiB are queued.
   *
   * @throws `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_CODEC` or `ERR_HEARSAY_STOPPED`.
   */
  async publish<K extends keyof Events & string>(topic: K, data: Events[K]): Promise<void> {
    const sent = this.#log.publish(topic, data)
    if (sent.backlogged) await sent.drained()
  }

  /**
   * Iterates over a topic's events and their IDs, from now or after `lastEventId`.
   *
   * @throws `ERR_HEARSAY_STOPPED`. The loop throws an `AbortError` if it falls over 10,000 new events behind or the member stops. The
   * client can then resume from its last ID.
   */
  subscribe<K extends keyof Events & string>(
    topic: K,
    { lastEventId, signal }: SubscribeOptions = {},
  ): AsyncIterableIterator<[id: string, data: Events[K]]> {
    const events = this.#log.subscribe(topic, lastEventId ?? undefined, signal)
    return events as AsyncIterableIterator<[string, never]>
  }
}
