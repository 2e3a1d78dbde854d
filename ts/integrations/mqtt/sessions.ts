import { spreadToAll } from '../../any-cluster.ts'
import { attempt, HearsayError } from '../../common/errors.ts'
import { isNumber, isString, listOf, optional, recordOf } from '../../common/shapes.ts'
import { clearInterval, epochMs, nextTurn, setInterval } from '../../common/timers.ts'
import { type Client, hash, type Subscription } from './packets.ts'
import type { PacketStore } from './store.ts'
import { SubscribeCalls } from './subscribe-calls.ts'
import { TopicTree } from './topic-tree.ts'

/** Prefix of the state keys. It is followed by the hash of a client ID. */
const SESSION_PREFIX = 's/'
/**
 * The session of a connected client is rewritten to extend its TTL once it is older than this fraction of
 * `sessionMs`.
 */
const SESSION_RENEW_FRACTION = 1 / 8
const RENEW_INTERVAL_MAX_MS = 3_600_000

interface Session {
  client: string
  subscriptions: Subscription[]
  /**
   * Write time, in milliseconds since the Unix epoch. Sessions stored by older releases have neither this
   * field nor a TTL.
   */
  at?: number
}

const isSession = recordOf<Session>({
  client: isString,
  subscriptions: listOf(recordOf<Subscription>({ topic: isString, qos: optional(isNumber) })),
  at: optional(isNumber),
})

/** The subscriptions that one client has added in this turn of the event loop. */
interface PendingAdditions extends PromiseWithResolvers<void> {
  readonly lists: Subscription[][]
}

/** The limits of sessions, as in the options of the persistence. */
export interface SessionLimits {
  sessionMs: number
  subscriptionsMax: number
}

/** The stored subscriptions of all MQTT clients. */
export class Sessions {
  readonly #store: PacketStore
  readonly #sessionMs: number
  readonly #subscriptionsMax: number
  readonly #onRemoved: (clientHash: string) => void
  readonly #sessions = new Map<string, Session>()
  /** The subscriptions with QoS 1 or 2, by client ID. */
  readonly #subscriptions = new TopicTree<Subscription>()
  readonly #subscribeCalls = new SubscribeCalls((id, added) => this.#storeSubscriptions(id, added))
  /** By client ID. */
  readonly #pending = new Map<string, PendingAdditions>()
  #renewTimer: NodeJS.Timeout | undefined

  /** `onRemoved` is called when a session was deleted or has expired. */
  constructor(store: PacketStore, limits: SessionLimits, onRemoved: (clientHash: string) => void) {
    this.#store = store
    this.#sessionMs = limits.sessionMs
    this.#subscriptionsMax = limits.subscriptionsMax
    this.#onRemoved = onRemoved
  }

  watch(): void {
    this.#store.watch(SESSION_PREFIX, isSession, (key, session) => this.#index(key, session))
  }

  load(): Promise<void> {
    return this.#store.scan(SESSION_PREFIX, isSession, (key, session) => this.#index(key, session))
  }

  startRenewals(): void {
    if (!Number.isFinite(this.#sessionMs)) return
    const renewMs = Math.min(this.#sessionMs * SESSION_RENEW_FRACTION, RENEW_INTERVAL_MAX_MS)
    this.#renewTimer ??= setInterval(() => attempt(() => this.#renewAll()), renewMs).unref()
  }

  stopRenewals(): void {
    clearInterval(this.#renewTimer)
  }

  add(client: Client, added: Subscription[]): Promise<void> {
    return this.#subscribeCalls.add(client, added)
  }

  remove(id: string, topics: string[]): Promise<void> {
    const removed = new Set(topics)
    return this.#update(id, (old) => old.filter(({ topic }) => !removed.has(topic)))
  }

  removeAll(id: string): Promise<void> {
    return this.#update(id, () => [])
  }

  /** Renews a client's session, and returns its subscriptions. */
  resume(id: string): Subscription[] {
    this.#writePending(id)
    const key = SESSION_PREFIX + hash(id)
    this.#renew(key)
    return this.#store.inbound.get(key, isSession)?.subscriptions ?? []
  }

  /** Lists the QoS 1 and 2 subscriptions that match a topic. */
  match(topic: string): (Subscription & { clientId: string })[] {
    return this.#subscriptions.match(topic).map(([clientId, one]) => ({ ...one, clientId }))
  }

  count(): { subsCount: number; clientsCount: number } {
    let subsCount = 0
    for (const { subscriptions } of this.#sessions.values()) {
      subsCount += subscriptions.filter(({ qos }) => qos > 0).length
    }
    return { subsCount, clientsCount: this.#sessions.size }
  }

  /** Lists the IDs of the clients that have exactly this filter. */
  subscribersOf(filter: string): string[] {
    const has = ({ subscriptions }: Session): boolean => subscriptions.some(({ topic }) => topic === filter)
    return [...this.#sessions.values()].filter(has).map(({ client }) => client)
  }

  /** The ID with this hash, if that client has a session. */
  clientIdOf(clientHash: string): string | undefined {
    return this.#sessions.get(SESSION_PREFIX + clientHash)?.client
  }

  /**
   * Writes the additions of one turn together. Since 1.3, aedes passes each topic of a SUBSCRIBE separately, and
   * every write replicates the whole session.
   */
  #storeSubscriptions(id: string, added: Subscription[]): Promise<void> {
    const pending = this.#pending.getOrInsertComputed(id, () => {
      void nextTurn().then(() => this.#writePending(id))
      return { ...Promise.withResolvers<void>(), lists: [] }
    })
    pending.lists.push(added)
    // A whole SUBSCRIBE does not wait, so that one over the limit is rejected before aedes repeats the call.
    if (added.length > 1) this.#writePending(id)
    return pending.promise
  }

  /** Other calls for a session run this first, so that they do not overtake an addition. */
  #writePending(id: string): void {
    const pending = this.#pending.get(id)
    if (pending === undefined) return
    this.#pending.delete(id)
    const merge = (old: Subscription[]): Subscription[] => [
      ...new Map([old, ...pending.lists].flat().map((one) => [one.topic, one])).values(),
    ]
    pending.resolve(this.#update(id, merge))
  }

  /**
   * Updates a client's subscriptions. Waits for replication to all brokers, because the client may reconnect
   * to any of them.
   */
  async #update(client: string, change: (old: Subscription[]) => Subscription[]): Promise<void> {
    this.#writePending(client)
    const key = SESSION_PREFIX + hash(client)
    const old = this.#store.inbound.get(key, isSession)?.subscriptions ?? []
    const subscriptions = change(old)
    // Compare as JSON, because aedes passes undefined fields, which the stored subscriptions lack.
    if (JSON.stringify(old) === JSON.stringify(subscriptions)) return
    if (subscriptions.length > Math.max(old.length, this.#subscriptionsMax)) {
      const text = `an MQTT session can have at most ${this.#subscriptionsMax} subscriptions, got ${subscriptions.length}`
      throw new HearsayError(
        'ERR_HEARSAY_VALUE',
        `${text}: none was added; raise subscriptionsMax to allow more`,
      )
    }
    const session = subscriptions.length > 0 ? { client, subscriptions } : undefined
    if (session) this.#save(key, session)
    else this.#store.state.delete(key)
    this.#index(key, session)
    await spreadToAll(this.#store.cluster, this.#store.state, key)
  }

  #index(key: string, session: Session | undefined): void {
    const old = this.#sessions.get(key)
    for (const { topic } of old?.subscriptions ?? []) this.#subscriptions.remove(old?.client ?? '', topic)
    if (session === undefined) {
      this.#sessions.delete(key)
      this.#onRemoved(key.slice(SESSION_PREFIX.length))
    } else this.#sessions.set(key, session)
    for (const one of session?.subscriptions ?? []) {
      if (one.qos > 0) this.#subscriptions.add(session?.client ?? '', one)
    }
  }

  /**
   * Renews the sessions of the clients that are connected here, and sets a TTL on sessions that have none.
   */
  #renewAll(): void {
    for (const [key, { client, at }] of this.#sessions) {
      if (at === undefined || this.#store.broker?.clients?.[client] !== undefined) this.#renew(key)
    }
  }

  #renew(key: string): void {
    const session = this.#store.inbound.get(key, isSession)
    if (session === undefined || epochMs() - (session.at ?? 0) < this.#sessionMs * SESSION_RENEW_FRACTION)
      return
    // Ignore errors, so that a full store does not stop the client from connecting. The next renewal tries
    // again.
    attempt(() => this.#save(key, session))
  }

  /**
   * Writes a session with a TTL somewhat longer than `sessionMs`. The extra time covers the interval between
   * the last renewal and the client's disconnect.
   */
  #save(key: string, session: Session): void {
    const ttlMs = Math.ceil(this.#sessionMs * (1 + 2 * SESSION_RENEW_FRACTION))
    this.#store.state.set(key, { ...session, at: epochMs() }, Number.isFinite(ttlMs) ? { ttlMs } : {})
  }
}
