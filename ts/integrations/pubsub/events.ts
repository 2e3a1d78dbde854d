import type { ClusterSource } from '../../any-cluster.ts'
import { argument, callable, knownOptions } from '../../common/check.ts'
import { FirstUse } from '../../first-use.ts'
import { numberOrDefault } from '../common/host-number.ts'
import { type EventLog, eventLogOf } from './event-log.ts'

/** Options of {@link HearsayEvents}. */
export interface EventsOptions {
  /** Servers with the same name share their events. Default `events`. */
  name?: string | undefined
  /** How long events are retained for reconnecting clients, in milliseconds. Default 60,000. */
  keepMs?: number | undefined
  /**
   * Memory limit for retained events in this process, in bytes. The oldest are evicted first. Default
   * 64,000,000.
   */
  keepBytesMax?: number | undefined
}

/** Options of {@link HearsayEvents.subscribe}. */
export interface SubscribeOptions {
  /** The ID of the last event that the client received from any server. Later events are replayed first. */
  lastEventId?: string | null | undefined
  /** Aborting this signal cancels the subscription with an `AbortError`. */
  signal?: AbortSignal | undefined
  /**
   * Called before the replay if events after `lastEventId` may be missing from it, for example because they
   * have expired. Make the client reload its data.
   *
   * The subscription continues, and does not wait for a returned promise. If the function throws or rejects,
   * the loop throws an `AbortError` with that `cause`.
   *
   * It is also called for a malformed ID, if another server does not send its events in time, if a member has
   * crashed since, and if the ID is too old to tell. It is not called for the ID `'0'`.
   */
  onGap?: (() => unknown) | undefined
}

/**
 * Resumable pub/sub, as for tRPC subscriptions: a client that reconnects to any server continues after its
 * last event ID.
 *
 * Each server retains the events that it publishes, and those of the topics that it subscribes to.
 *
 * An event is limited to `limits.valueBytesMax`. A subscription fails with an `AbortError` if over 10,000
 * events are queued for it, or if the member leaves.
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
  readonly #log: FirstUse<EventLog>

  /** Creates an instance that works until the member stops. */
  constructor(cluster: ClusterSource, options: EventsOptions = {}) {
    const { name = 'events' } = knownOptions(options, ['name', 'keepMs', 'keepBytesMax'])
    const keepMs = numberOrDefault(options.keepMs, 'keepMs', 60_000)
    const keepBytesMax = numberOrDefault(options.keepBytesMax, 'keepBytesMax', 64_000_000)
    this.#log = new FirstUse(cluster, (started) => {
      const log = eventLogOf(started, name)
      log.keep(keepMs, keepBytesMax)
      return log
    })
  }

  /**
   * Publishes an event to the subscribers on all servers. It waits only for backpressure, when over 4 MiB are
   * queued.
   *
   * @throws `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_CODEC` or `ERR_HEARSAY_STOPPED`.
   */
  async publish<K extends keyof Events & string>(topic: K, data: Events[K]): Promise<void> {
    await this.#log.use((log) => {
      const sent = log.publish(topic, data)
      return sent.backlogged ? sent.drained() : undefined
    })
  }

  /**
   * Iterates over a topic's events and their IDs, from now or after `lastEventId`.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` or `ERR_HEARSAY_STOPPED`. The loop throws an `AbortError` if it falls over
   * 10,000 new events behind or the member stops. The client can then resume from its last ID.
   */
  subscribe<K extends keyof Events & string>(
    topic: K,
    options: SubscribeOptions = {},
  ): AsyncIterableIterator<[id: string, data: Events[K]]> & AsyncDisposable {
    const { lastEventId, signal, onGap } = knownOptions(options, ['lastEventId', 'signal', 'onGap'])
    if (onGap !== undefined) argument(callable, onGap, 'onGap')
    const subscribe = (log: EventLog): AsyncIterableIterator<unknown> & AsyncDisposable =>
      log.subscribe(topic, { lastEventId: lastEventId ?? undefined, signal, onGap })
    const { running } = this.#log
    const events = running === undefined ? delegateTo(this.#log.use(subscribe)) : subscribe(running)
    return events as AsyncIterableIterator<[string, never]> & AsyncDisposable
  }
}

/**
 * Returns an iterator immediately, and forwards its calls to the `promised` iterator once that is available.
 */
function delegateTo<T>(
  promised: Promise<AsyncIterableIterator<T>>,
): AsyncIterableIterator<T> & AsyncDisposable {
  // Prevent an unhandled rejection. A caller that iterates gets the error from `next`.
  promised.catch(() => {})
  return {
    next: async () => (await promised).next(),
    async return(value) {
      await (await promised.catch(() => undefined))?.return?.()
      return { done: true, value }
    },
    [Symbol.asyncIterator]() {
      return this
    },
    async [Symbol.asyncDispose]() {
      await this.return?.()
    },
  }
}
