import type { AnyCluster } from '../../any-cluster.js'
import { type EventLog, eventLogOf } from './event-log.js'

/** Options of {@link HearsayEvents}. */
export interface EventsOptions {
  /** Servers with the same name hear each other. Default `events`. */
  name?: string | undefined
  /** How long events are kept for clients that come back, in milliseconds. Default 60,000. */
  keepMs?: number | undefined
  /** Memory for the events that this process keeps, in bytes; the oldest go first. Default 64,000,000. */
  keepBytesMax?: number | undefined
}

/** Options of {@link HearsayEvents.subscribe}. */
export interface SubscribeOptions {
  /** The id of the last event that the client had, from whichever server: what it missed since comes first. */
  lastEventId?: string | null | undefined
  /** Ends the subscription with an `AbortError`. */
  signal?: AbortSignal | undefined
}

/**
 * Events for the clients of all servers, with ids by which a client that lost its connection goes on where it was, on any server. Each server
 * keeps the events that it publishes, and those of topics to which it has subscribers.
 */
export class HearsayEvents<Events extends object = Record<string, unknown>> {
  readonly #log: EventLog

  /** Works until the cluster ends. */
  constructor(cluster: AnyCluster, options: EventsOptions = {}) {
    const { name = 'events', keepMs = 60_000, keepBytesMax = 64_000_000 } = options
    this.#log = eventLogOf(cluster, name)
    this.#log.keep(keepMs, keepBytesMax)
  }

  /**
   * Sends an event to the subscribers of all servers. Resolves at once or, if over 4 MB wait to be sent, when most of that is sent. Rejects
   * with `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_CODEC`, `ERR_HEARSAY_STOPPED`.
   */
  async publish<K extends keyof Events & string>(topic: K, data: Events[K]): Promise<void> {
    const sent = this.#log.publish(topic, data)
    if (sent.backlogged) await sent.drained()
  }

  /**
   * The events of a topic from now on, or from `lastEventId` on, each with its id. If over 10,000 new ones wait for the reader, or the cluster
   * ends, it ends with an `AbortError`, and its client can go on from its last id. Throws `ERR_HEARSAY_STOPPED`.
   */
  subscribe<K extends keyof Events & string>(
    topic: K,
    { lastEventId, signal }: SubscribeOptions = {},
  ): AsyncIterableIterator<[id: string, data: Events[K]]> {
    const events = this.#log.subscribe(topic, lastEventId ?? undefined, signal)
    return events as AsyncIterableIterator<[string, never]>
  }
}
