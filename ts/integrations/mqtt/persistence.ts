import { createHash } from 'node:crypto'
import { Readable } from 'node:stream'
import { isDeepStrictEqual } from 'node:util'
import { shortenTombstones } from '../../addon/natives.js'
import {
  type AnyCluster,
  type ClusterSource,
  replicationTimeoutMs,
  spreadToAll,
  untilSyncEnds,
} from '../../any-cluster.js'
import { BoundedMap } from '../../common/bounded.js'
import { type Check, integer, knownOptions, object } from '../../common/check.js'
import { countDropped } from '../../common/dropped.js'
import { attempt, codeOf, HearsayError } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import { isAlone } from '../../common/member.js'
import { perProcess } from '../../common/per-process.js'
import {
  either,
  isBoolean,
  isBuffer,
  isCount,
  isNumber,
  isString,
  listOf,
  oneOf,
  optional,
  recordOf,
  type Shape,
} from '../../common/shapes.js'
import { clearInterval, epochMs, performance, setInterval } from '../../common/timers.js'
import { TTL_MAX_MS } from '../../common/ttl.js'
import { FirstUse } from '../../first-use.js'
import { fallbacksOf, limitReporterOf, roundTripsOf } from '../../internals.js'
import { Inbound } from '../../messages/inbound.js'
import type { Quota } from '../../namespace.js'
import type { State } from '../../state/state.js'
import { hostNumber } from '../common/host-number.js'
import { values } from '../common/values.js'
import { RetainedPreviews } from './previews.js'
import { QueueSizes } from './queues.js'
import { SubscribeCalls } from './subscribe-calls.js'
import { createTopicMatcher, type Subscription, Subscriptions } from './subscriptions.js'

/** State key prefixes. Each is followed by the hash of a client ID, or of a topic. */
const SESSION_PREFIX = 's/'
const OUTGOING_PREFIX = 'o/'
const INCOMING_PREFIX = 'i/'
const WILL_PREFIX = 'w/'
const RETAINED_PREFIX = 'r/'
/** Maximum number of entries in `#ackedEarly`. */
const UNREPLICATED_MESSAGES_MAX = 100_000
/** How long a QoS 2 publisher waits for its message to replicate to another member. */
const REPLICATION_TIMEOUT_MS = 1_000

/**
 * How long a queued message may stay unsent to a connected client before it is sent from its stored copy. The
 * emitter normally delivers the message, but does not if the broadcast was lost or came before the client
 * connected.
 */
const REDELIVERY_DELAY_MS = 5_000
/** Interval between checks for queued messages that have waited longer than `REDELIVERY_DELAY_MS`. */
const REDELIVERY_INTERVAL_MS = 1_000

/**
 * The session of a connected client is rewritten to extend its TTL once it is older than this fraction of
 * `sessionMs`.
 */
const SESSION_RENEW_FRACTION = 1 / 8
const RENEW_INTERVAL_MAX_MS = 3_600_000
/**
 * Codes of the write errors after which an MQTT packet is dropped instead of the error being thrown. aedes
 * would respond to a thrown error by closing the publisher's connection.
 */
const CAPACITY_ERRORS = ['ERR_HEARSAY_VALUE', 'ERR_HEARSAY_STORE_FULL', 'ERR_HEARSAY_QUOTA']

/** The warning for each cause in `metrics().dropped`. */
const DROP_WARNINGS = {
  mqttQueueFull: 'the queue of an MQTT client is full and drops new messages: see queueMax and queueBytesMax',
  mqttNotStored: 'an MQTT message is too large to store, or the state is full',
}

/**
 * Maps a QoS 2 packet to a promise that resolves when its queued copies have replicated to another member.
 * `HearsayEmitter` awaits the promise before the publisher gets its acknowledgement.
 */
export const pendingReplications: WeakMap<object, Promise<unknown>> = perProcess(
  'copied packets',
  () => new WeakMap(),
)

/**
 * Maps a broker's emitter to the callback through which it passes other brokers' retained MQTT messages to
 * the persistence.
 */
export const retainedListeners: WeakMap<object, (packet: Packet, from: string) => void> = perProcess(
  'retained listeners',
  () => new WeakMap(),
)

/**
 * Runs `work`, and returns a promise whose `then` calls back synchronously.
 *
 * aedes numbers a message, calls several persistence methods in sequence, and then emits the message. If one
 * of those calls were asynchronous, later messages could overtake this message. aedes would then mistake it
 * for a duplicate because of its lower number, and never deliver it.
 */
function resolveSync<T>(work: () => T): Promise<T> {
  let value: T
  try {
    value = work()
  } catch (error) {
    return Promise.reject(error)
  }
  const then = (done?: ((value: T) => unknown) | null): Promise<unknown> =>
    new Promise((resolve) => resolve(done ? done(value) : value))
  return Object.assign(Promise.resolve(value), { then }) as Promise<T>
}

/** Options of a {@link HearsayPersistence}. */
export interface PersistenceOptions {
  /** Brokers with the same name share their sessions. Default `mqtt`. */
  name?: string | undefined
  /** TTL of messages that are queued for offline clients, in milliseconds. Default one day. */
  keepMs?: number | undefined
  /** TTL of a session after its client's last connection, in milliseconds, or `Infinity`. Default 30 days. */
  sessionMs?: number | undefined
  /**
   * Maximum number of unacknowledged messages per client, or `Infinity`. Further messages are dropped and
   * counted. Default 10,000.
   */
  queueMax?: number | undefined
  /** Maximum size of their topics and payloads per client, in bytes. Default 4,000,000. */
  queueBytesMax?: number | undefined
  /**
   * Maximum number of subscriptions per session, or `Infinity`. Exceeding it disconnects with
   * `ERR_HEARSAY_VALUE`. Default 1,000.
   */
  subscriptionsMax?: number | undefined
  /**
   * Limits what all clients together store. When it is reached, new messages are dropped and new sessions
   * rejected. Default: no limit.
   */
  quota?: Quota | undefined
}

const limit: Check<number> = (value, path) =>
  value === Number.POSITIVE_INFINITY ? value : integer(1, 10_000_000_000_000)(value, path)
const OPTION_NAMES = [
  'name',
  'keepMs',
  'sessionMs',
  'queueMax',
  'queueBytesMax',
  'subscriptionsMax',
  'quota',
] as const
const checkLimits = object({
  sessionMs: limit,
  queueMax: limit,
  queueBytesMax: limit,
  subscriptionsMax: limit,
})

/** The fields of an aedes packet that the persistence uses. */
export interface Packet {
  cmd?: string
  topic: string
  payload: Buffer | string
  qos?: number
  brokerId?: string
  brokerCounter?: number
  messageId?: number | undefined
  clientId?: string
  length?: number
  retain?: boolean
}

/** A client of a broker. */
export interface Client {
  id: string
  /** The subscriptions that the broker has granted to this connection, by topic filter. */
  subscriptions?: object
}

/** The fields of an aedes broker that the persistence uses. */
export interface Broker {
  id: string
  /** The connected clients, by ID. */
  clients?: Record<string, { subscriptions?: object; publish(packet: Packet, done: () => void): void }>
  /** The broker's emitter. It queues new messages while `current` is at least `concurrency`. */
  mq?: { current?: number; concurrency?: number }
}

interface Session {
  client: string
  subscriptions: Subscription[]
  /**
   * Write time, in milliseconds since the Unix epoch. Sessions stored by older releases have neither this
   * field nor a TTL.
   */
  at?: number
}

/** A message in a client's outgoing queue. */
interface QueuedMessage {
  packet: Packet
  /** When it was queued, in milliseconds since the Unix epoch. */
  at: number
  /**
   * Whether the message was queued because it matched a stored subscription, and has not been sent yet.
   * Entries written by older releases lack this field.
   */
  matched?: boolean
}

const ids = { brokerId: optional(isString), brokerCounter: optional(isNumber), messageId: optional(isCount) }
const isPacket = recordOf<Packet>({
  ...ids,
  cmd: optional(oneOf('publish')),
  topic: isString,
  payload: either(isString, isBuffer),
  qos: optional(isNumber),
  clientId: optional(isString),
})
const isPubrel = recordOf<Packet>({ ...ids, cmd: oneOf('pubrel') })
const isQueued = recordOf<QueuedMessage>({
  packet: either(isPacket, isPubrel),
  at: isNumber,
  matched: optional(isBoolean),
})
const isSession = recordOf<Session>({
  client: isString,
  subscriptions: listOf(recordOf<Subscription>({ topic: isString, qos: optional(isNumber) })),
  at: optional(isNumber),
})

/**
 * An aedes `persistence` that replicates sessions, queued messages, retained messages and wills to all
 * brokers.
 *
 * A client with `clean: false` can reconnect to any broker.
 *
 * @example
 * ```ts
 * import { Aedes } from 'aedes'
 * import { HearsayEmitter, HearsayPersistence } from 'hearsay/mqemitter'
 *
 * const broker = await Aedes.createBroker({
 *   mq: new HearsayEmitter(cluster, { concurrency: 100 }),
 *   persistence: new HearsayPersistence(cluster, { quota: { bytesMax: 1_000_000_000 } }),
 * })
 * ```
 */
export class HearsayPersistence {
  readonly #member: FirstUse<object>
  #cluster!: AnyCluster
  #state!: State
  #inbound!: Inbound
  readonly #keepMs: number
  readonly #sessionMs: number
  readonly #subscriptionsMax: number
  readonly #queueSizes: QueueSizes
  readonly #subscriptions = new Subscriptions()
  readonly #sessions = new Map<string, Session>()
  /** State keys of the messages that this broker has sent, by client hash and then by MQTT message ID. */
  readonly #sentMessages = new Map<string, Map<number, string>>()
  /**
   * State keys of queued messages that a client acknowledged before the queue entry had replicated to this
   * broker. Each entry is deleted as soon as it arrives. The values are the times at which the entries have
   * expired, by `performance.now()`, because some never arrive.
   */
  readonly #ackedEarly = new BoundedMap<string, number>(UNREPLICATED_MESSAGES_MAX, {
    evicted: (expiresAt) => {
      if (expiresAt > performance.now())
        limitReporterOf(this.#cluster)('early MQTT acknowledgements', UNREPLICATED_MESSAGES_MAX)
    },
  })
  #retainedPreviews!: RetainedPreviews<Packet>
  /**
   * By state key: when to send a queued message to a locally connected client, if the emitter has not
   * delivered it by then.
   */
  readonly #redeliverAt = new Map<string, number>()
  /** The will messages of locally connected clients, by state key. */
  readonly #wills = new Map<string, Packet>()
  readonly #subscribeCalls = new SubscribeCalls((id, added) => this.#storeSubscriptions(id, added))
  #redeliveryTimer: NodeJS.Timeout | undefined
  #renewTimer: NodeJS.Timeout | undefined
  readonly #destroyed = new AbortController()
  #lastQueuedAt = 0
  readonly #warned = new Set<string>()
  /** The broker that uses this persistence. */
  broker: Broker | undefined

  /**
   * Creates a persistence that works until `destroy`, or until the member stops.
   *
   * @throws `ERR_HEARSAY_OPTION`.
   */
  constructor(source: ClusterSource, options: PersistenceOptions = {}) {
    const {
      name = 'mqtt',
      keepMs = 86_400_000,
      sessionMs = 30 * 86_400_000,
    } = knownOptions(options, OPTION_NAMES)
    const { queueMax = 10_000, queueBytesMax = 4_000_000, subscriptionsMax = 1_000 } = options
    checkLimits({ sessionMs, queueMax, queueBytesMax, subscriptionsMax }, '')
    this.#member = new FirstUse(source, (cluster) => {
      this.#cluster = cluster
      const space = cluster.namespace(name, { codec: values, quota: options.quota })
      shortenTombstones(cluster, name)
      this.#state = space.state
      this.#inbound = new Inbound(space)
      this.#retainedPreviews = new RetainedPreviews(
        this.#inbound,
        (key) => this.#inbound.get(key, isPacket),
        limitReporterOf(cluster),
      )
      for (const cause of Object.keys(DROP_WARNINGS)) countDropped(cluster, cause, 0)
      return space
    })
    this.#keepMs = Math.ceil(hostNumber(keepMs, 'keepMs', { min: 1, max: TTL_MAX_MS }))
    this.#sessionMs = sessionMs
    this.#subscriptionsMax = subscriptionsMax
    this.#queueSizes = new QueueSizes(queueMax, queueBytesMax)
  }

  /** Loads the cluster's sessions. aedes calls it when the broker starts. */
  async setup(broker: Broker): Promise<void> {
    this.broker = broker
    if (this.#member.running === undefined) await this.#member.use(() => {})
    this.#watch(SESSION_PREFIX, isSession, (key, session) => this.#indexSession(key, session))
    this.#watch(OUTGOING_PREFIX, isQueued, (key, queued) => {
      if (queued === undefined) {
        this.#queueSizes.delete(clientHashOf(key), key)
        this.#forgetSentMessage(key)
      } else if (this.#ackedEarly.delete(key)) this.#dequeue(key)
      else {
        this.#queueSizes.set(clientHashOf(key), key, bytesOf(queued))
        this.#scheduleRedelivery(key)
      }
    })
    this.#watch(RETAINED_PREFIX, isPacket, (key, packet) => this.#retainedPreviews.handleStored(key, packet))
    this.#watch(WILL_PREFIX, isPacket, (key, will) => {
      // If a connected client's will message was deleted, write it again. The client's previous broker
      // deletes the will when it closes the old connection, and may delete the new will by accident.
      const own = this.#wills.get(key)
      if (
        will === undefined &&
        own !== undefined &&
        this.broker?.clients?.[own.clientId ?? ''] !== undefined
      ) {
        if (!this.#state.has(key)) this.#storePacket(key, own)
      }
    })
    if (broker.mq) retainedListeners.set(broker.mq, (packet, from) => this.#receiveRetained(packet, from))
    // Wait for the shared state, because aedes accepts clients once `setup` resolves. A client whose session
    // had not replicated yet would be given an empty session.
    await untilSyncEnds(this.#cluster)
    for (const [key, session] of this.#inbound.entries(SESSION_PREFIX, isSession))
      this.#indexSession(key, session)
    // Decode one message at a time, because all queues together may not fit in the heap.
    for (const key of this.#state.keys({ prefix: OUTGOING_PREFIX })) {
      const queued = this.#inbound.get(key, isQueued)
      if (queued !== undefined) this.#queueSizes.set(clientHashOf(key), key, bytesOf(queued))
    }
    if (!Number.isFinite(this.#sessionMs) || this.#destroyed.signal.aborted) return
    const renewMs = Math.min(this.#sessionMs * SESSION_RENEW_FRACTION, RENEW_INTERVAL_MAX_MS)
    this.#renewTimer ??= setInterval(() => attempt(() => this.#renewSessions()), renewMs).unref()
  }

  /**
   * Renews the sessions of the clients that are connected here, and sets a TTL on sessions that have none.
   */
  #renewSessions(): void {
    for (const [key, { client, at }] of this.#sessions) {
      if (at === undefined || this.broker?.clients?.[client] !== undefined) this.#renewSession(key)
    }
  }

  #renewSession(key: string): void {
    const session = this.#inbound.get(key, isSession)
    if (session === undefined || epochMs() - (session.at ?? 0) < this.#sessionMs * SESSION_RENEW_FRACTION)
      return
    // Ignore errors, so that a full store does not stop the client from connecting. The next renewal tries
    // again.
    attempt(() => this.#saveSession(key, session))
  }

  /**
   * Writes a session with a TTL somewhat longer than `sessionMs`. The extra time covers the interval between
   * the last renewal and the client's disconnect.
   */
  #saveSession(key: string, session: Session): void {
    const ttlMs = Math.ceil(this.#sessionMs * (1 + 2 * SESSION_RENEW_FRACTION))
    this.#state.set(key, { ...session, at: epochMs() }, Number.isFinite(ttlMs) ? { ttlMs } : {})
  }

  /**
   * Caches a retained MQTT message that another broker has broadcast. New subscribers need the message
   * immediately, but its stored copy may replicate later.
   */
  #receiveRetained(packet: Packet, from: string): void {
    if (this.#inbound.accepts(packet, isPacket))
      this.#retainedPreviews.add(RETAINED_PREFIX + hash(packet.topic), packet, from)
  }

  /** Returns the client that a queued message is for, if it is connected to this broker. */
  #connectedClient(key: string): NonNullable<Broker['clients']>[string] | undefined {
    const client = this.#sessions.get(SESSION_PREFIX + clientHashOf(key))?.client
    return client === undefined ? undefined : this.broker?.clients?.[client]
  }

  #scheduleRedelivery(key: string): void {
    if (this.#connectedClient(key) === undefined) return
    this.#redeliverAt.set(key, performance.now() + roundTripsOf(this.#cluster).delayMs(REDELIVERY_DELAY_MS))
    this.#redeliveryTimer ??= setInterval(
      () => attempt(() => this.#redeliverOverdue()),
      REDELIVERY_INTERVAL_MS,
    ).unref()
  }

  #redeliverOverdue(): void {
    const { current = 0, concurrency = 0 } = this.broker?.mq ?? {}
    // The emitter has a backlog, so overdue messages may still be in its queue.
    if (concurrency > 0 && current >= concurrency) return
    const now = performance.now()
    const matchers = new Map<object, (topic: string) => boolean>()
    for (const [key, due] of this.#redeliverAt) {
      if (due > now) return
      this.#redeliverAt.delete(key)
      const [client, queued] = [this.#connectedClient(key), this.#inbound.get(key, isQueued)]
      const isSent = [...(this.#sentMessages.get(clientHashOf(key))?.values() ?? [])].includes(key)
      if (client === undefined || queued === undefined || queued.packet.cmd === 'pubrel' || isSent) continue
      // Publish the message without its broker ID and counter. aedes assigns new ones, and queues it under a
      // new key.
      const { brokerId: _, brokerCounter: __, ...packet } = queued.packet
      this.#dequeue(key)
      if (getOrMake(matchers, client, () => grantedTopicMatcher(client))(packet.topic))
        client.publish(packet, () => {})
    }
    clearInterval(this.#redeliveryTimer)
    this.#redeliveryTimer = undefined
  }

  /** Calls `listener` for each change of a key with this prefix, until `destroy`. */
  #watch<T>(prefix: string, shape: Shape<T>, listener: (key: string, value: T | undefined) => void): void {
    this.#inbound
      .watch(prefix, shape, listener, { signal: this.#destroyed.signal })
      .catch((error: unknown) => {
        if (!this.#destroyed.signal.aborted) process.emitWarning(error as Error)
      })
  }

  #indexSession(key: string, session: Session | undefined): void {
    const old = this.#sessions.get(key)
    for (const { topic } of old?.subscriptions ?? []) this.#subscriptions.remove(old?.client ?? '', topic)
    if (session === undefined) {
      this.#sessions.delete(key)
      this.#forgetUnqueuedMessages(key.slice(SESSION_PREFIX.length))
    } else this.#sessions.set(key, session)
    for (const one of session?.subscriptions ?? []) {
      if (one.qos > 0) this.#subscriptions.add(session?.client ?? '', one)
    }
  }

  /** Writes a packet to the state. Returns false if it is too large, or if the state or quota is full. */
  #storePacket(key: string, value: unknown, ttlMs?: number): boolean {
    try {
      this.#state.set(key, value, { ttlMs })
      return true
    } catch (error) {
      if (!CAPACITY_ERRORS.includes(codeOf(error))) throw error
      return this.#recordDrop('mqttNotStored', error)
    }
  }

  /** Counts a dropped packet, and warns once per cause. */
  #recordDrop(kind: keyof typeof DROP_WARNINGS, cause?: unknown): false {
    countDropped(this.#cluster, kind)
    if (!this.#warned.has(kind)) process.emitWarning(new Error(DROP_WARNINGS[kind], { cause }))
    this.#warned.add(kind)
    return false
  }

  /**
   * Updates a client's subscriptions. Waits for replication to all brokers, because the client may reconnect
   * to any of them.
   */
  async #updateSubscriptions(client: string, change: (old: Subscription[]) => Subscription[]): Promise<void> {
    const key = SESSION_PREFIX + hash(client)
    const old = this.#inbound.get(key, isSession)?.subscriptions ?? []
    const subscriptions = change(old)
    if (isDeepStrictEqual(old, subscriptions)) return
    if (subscriptions.length > Math.max(old.length, this.#subscriptionsMax)) {
      const text = `an MQTT session can have at most ${this.#subscriptionsMax} subscriptions, got ${subscriptions.length}`
      throw new HearsayError(
        'ERR_HEARSAY_VALUE',
        `${text}: none was added; raise subscriptionsMax to allow more`,
      )
    }
    const session = subscriptions.length > 0 ? { client, subscriptions } : undefined
    if (session) this.#saveSession(key, session)
    else this.#state.delete(key)
    this.#indexSession(key, session)
    await spreadToAll(this.#cluster, this.#state, key)
  }

  /** Adds subscriptions to the session of a client. */
  addSubscriptions(client: Client, added: Subscription[]): Promise<void> {
    return this.#subscribeCalls.add(client, added)
  }

  #storeSubscriptions(id: string, added: Subscription[]): Promise<void> {
    return this.#updateSubscriptions(id, (old) => {
      const all = new Map(old.map((one) => [one.topic, one]))
      for (const one of added) all.set(one.topic, one)
      return [...all.values()]
    })
  }

  /** Removes subscriptions from the session of a client. */
  removeSubscriptions({ id }: Client, topics: string[]): Promise<void> {
    const removed = new Set(topics)
    return this.#updateSubscriptions(id, (old) => old.filter(({ topic }) => !removed.has(topic)))
  }

  /**
   * Lists a client's subscriptions. aedes calls it when the client connects, so it also renews the session's
   * TTL.
   */
  async subscriptionsByClient({ id }: Client): Promise<Subscription[]> {
    const key = SESSION_PREFIX + hash(id)
    this.#renewSession(key)
    return this.#inbound.get(key, isSession)?.subscriptions ?? []
  }

  /** Lists the QoS 1 and 2 subscriptions that match a topic, with their clients. */
  subscriptionsByTopic(topic: string): Promise<(Subscription & { clientId: string })[]> {
    return resolveSync(() =>
      this.#subscriptions.match(topic).map(([clientId, one]) => ({ ...one, clientId })),
    )
  }

  /** Removes all subscriptions of a client. */
  async cleanSubscriptions({ id }: Client): Promise<void> {
    this.#sentMessages.delete(hash(id))
    await this.#updateSubscriptions(id, () => [])
  }

  /** Counts the stored subscriptions and clients. */
  async countOffline(): Promise<{ subsCount: number; clientsCount: number }> {
    let subsCount = 0
    for (const { subscriptions } of this.#sessions.values()) {
      subsCount += subscriptions.filter(({ qos }) => qos > 0).length
    }
    return { subsCount, clientsCount: this.#sessions.size }
  }

  /** Streams the IDs of the clients that subscribe to a topic. */
  getClientList(topic: string): Readable {
    const has = ({ subscriptions }: Session): boolean => subscriptions.some((one) => one.topic === topic)
    return Readable.from([...this.#sessions.values()].filter(has).map(({ client }) => client))
  }

  /** Queues a message until a client acknowledges it. */
  outgoingEnqueue(to: { clientId: string; topic?: string }, packet: Packet): Promise<void> {
    return this.outgoingEnqueueCombi([to], packet)
  }

  /**
   * Queues a message until each of these clients acknowledges it.
   *
   * With QoS 2, `HearsayEmitter` makes the publisher wait for a copy on another member. With QoS 1, aedes has
   * already acknowledged it.
   */
  outgoingEnqueueCombi(to: { clientId: string; topic?: string }[], packet: Packet): Promise<void> {
    return resolveSync(() => {
      this.#lastQueuedAt = Math.max(this.#lastQueuedAt, epochMs())
      const queued: QueuedMessage = {
        packet: { ...copyForStorage(packet), messageId: undefined },
        at: this.#lastQueuedAt,
      }
      // `client.publish` queues a message without a subscription.
      if (to.every(({ topic }) => topic !== undefined)) queued.matched = true
      const wanted = new Set(to.map(({ clientId }) => outgoingKey(clientId, packet)))
      const keys = [...wanted].filter((key) => this.#enqueue(key, queued))
      if (packet.qos !== 2 || keys.length === 0 || isAlone(this.#cluster)) return
      const timeoutMs = replicationTimeoutMs(this.#cluster, REPLICATION_TIMEOUT_MS)
      const replicated = keys.map((key) =>
        this.#state
          .spread(key, { others: 1, timeoutMs })
          .catch(() => fallbacksOf(this.#cluster).record('replication')),
      )
      pendingReplications.set(packet, Promise.all(replicated))
    })
  }

  /** Adds a message to its client's queue. Returns false if it was dropped. */
  #enqueue(key: string, queued: QueuedMessage): boolean {
    const [client, bytes] = [clientHashOf(key), bytesOf(queued)]
    if (!this.#queueSizes.admits(client, key, bytes)) return this.#recordDrop('mqttQueueFull')
    if (!this.#storePacket(key, queued, this.#keepMs)) return false
    this.#queueSizes.set(client, key, bytes)
    return true
  }

  #dequeue(key: string): void {
    this.#state.delete(key)
    this.#queueSizes.delete(clientHashOf(key), key)
  }

  /**
   * Forgets the MQTT message IDs of messages that were sent to a client but did not fit in its queue. IDs are
   * normally forgotten when the queue entry is deleted, but these messages never had an entry.
   */
  #forgetUnqueuedMessages(client: string): void {
    const sent = this.#sentMessages.get(client)
    for (const [messageId, key] of sent ?? []) if (!this.#queueSizes.has(client, key)) sent?.delete(messageId)
    if (sent?.size === 0) this.#sentMessages.delete(client)
  }

  #sentTo(client: string): Map<number, string> {
    return getOrMake(this.#sentMessages, hash(client), () => new Map())
  }

  /**
   * Forgets the MQTT message ID and redelivery deadline of a message that was deleted from its queue, for
   * example because the client acknowledged it at another broker.
   */
  #forgetSentMessage(key: string): void {
    this.#redeliverAt.delete(key)
    const client = clientHashOf(key)
    const sent = this.#sentMessages.get(client)
    for (const [messageId, one] of sent ?? []) if (one === key) sent?.delete(messageId)
    if (sent?.size === 0) this.#sentMessages.delete(client)
  }

  /** Records the message ID of an outgoing packet, or replaces the packet with its `pubrel`. */
  async outgoingUpdate({ id }: Client, packet: Packet): Promise<void> {
    const { messageId = 0, cmd, qos } = packet
    const sent = this.#sentTo(id)
    const isRelease = cmd === 'pubrel'
    const key = (isRelease ? sent.get(messageId) : undefined) ?? outgoingKey(id, packet)
    sent.set(messageId, key)
    this.#redeliverAt.delete(key)
    // QoS 1 allows duplicates, so its message ID is not stored: a redelivery can use a new one.
    if (!isRelease && qos !== 2) return
    this.#enqueue(key, {
      packet: copyForStorage(packet),
      at: this.#inbound.get(key, isQueued)?.at ?? epochMs(),
    })
  }

  /**
   * Removes and returns a message that the client has acknowledged or must not receive. An unsent message has
   * no message ID.
   */
  async outgoingClearMessageId({ id }: Client, packet: Packet): Promise<Packet | undefined> {
    const { messageId } = packet
    const sent = this.#sentMessages.get(hash(id))
    const key = messageId === undefined ? outgoingKey(id, packet) : sent?.get(messageId)
    if (key === undefined) return undefined
    if (messageId !== undefined) sent?.delete(messageId)
    if (sent?.size === 0) this.#sentMessages.delete(hash(id))
    const queued = this.#inbound.get(key, isQueued)
    if (queued !== undefined) this.#dequeue(key)
    else this.#ackedEarly.set(key, performance.now() + this.#keepMs)
    return queued && { ...queued.packet, messageId }
  }

  /**
   * Streams the messages that are queued for a client, in order of arrival. Deletes those that match none of
   * its granted subscriptions.
   */
  outgoingStream(client: Client): Readable {
    const { id } = client
    // Reuse the MQTT message IDs of messages that this broker has already sent, so that the client recognizes
    // them.
    const ids = new Map(
      [...(this.#sentMessages.get(hash(id)) ?? [])].map(([messageId, key]) => [key, messageId]),
    )
    const isGranted = grantedTopicMatcher(client)
    const queued: [string, QueuedMessage][] = []
    for (const [key, one] of this.#inbound.entries(`${OUTGOING_PREFIX}${hash(id)}/`, isQueued)) {
      if (!one.matched || ids.has(key) || isGranted(one.packet.topic)) queued.push([key, one])
      else this.#dequeue(key)
    }
    queued.sort(
      ([, a], [, b]) => a.at - b.at || (a.packet.brokerCounter ?? 0) - (b.packet.brokerCounter ?? 0),
    )
    const packets = queued.map(([key, { packet }]) => {
      const messageId = packet.messageId ?? ids.get(key)
      if (messageId !== undefined) this.#sentTo(id).set(messageId, key)
      return packet.cmd === 'pubrel' ? { ...packet, messageId } : { dup: false, ...packet, messageId }
    })
    return Readable.from(packets)
  }

  /** Stores a client's QoS 2 message until the client releases it. */
  async incomingStorePacket({ id }: Client, packet: Packet): Promise<void> {
    this.#storePacket(incomingKey(id, packet), copyForStorage(packet), this.#keepMs)
  }

  /** Reads a message stored by `incomingStorePacket`; rejects if there is none. */
  async incomingGetPacket({ id }: Client, packet: Packet): Promise<Packet> {
    const found = this.#inbound.get(incomingKey(id, packet), isPacket)
    if (found === undefined) throw new Error('no such packet')
    return found
  }

  /** Deletes a message stored by `incomingStorePacket`; rejects if there is none. */
  async incomingDelPacket({ id }: Client, packet: Packet): Promise<void> {
    if (!this.#state.delete(incomingKey(id, packet))) throw new Error('no such packet')
  }

  /** Deletes all of a client's messages stored by `incomingStorePacket`. */
  async cleanIncoming({ id }: Client): Promise<void> {
    for (const key of this.#state.keys({ prefix: `${INCOMING_PREFIX}${hash(id)}/` })) this.#state.delete(key)
  }

  /** Stores the retained message of a topic. An empty payload deletes it. */
  storeRetained(packet: Packet): Promise<void> {
    return resolveSync(() => {
      const key = RETAINED_PREFIX + hash(packet.topic)
      this.#retainedPreviews.delete(key)
      // If the new message cannot be stored, later subscribers must not get the outdated one.
      if (packet.payload.length === 0 || !this.#storePacket(key, copyForStorage(packet)))
        this.#state.delete(key)
    })
  }

  /** Streams the retained messages that match a pattern. */
  createRetainedStream(pattern: string): Readable {
    return this.createRetainedStreamCombi([pattern])
  }

  /** Streams the retained messages that match any of these patterns, each once. */
  createRetainedStreamCombi(patterns: string[]): Readable {
    const matches = createTopicMatcher(patterns)
    const retained = new Map<string, Packet>()
    if (patterns.some((pattern) => /[+#]/.test(pattern))) {
      for (const [key, packet] of this.#inbound.entries(RETAINED_PREFIX, isPacket)) retained.set(key, packet)
      for (const { key, packet } of this.#retainedPreviews.all()) retained.set(key, packet)
    } else {
      for (const key of patterns.map((topic) => RETAINED_PREFIX + hash(topic))) {
        const packet = this.#retainedPreviews.get(key) ?? this.#inbound.get(key, isPacket)
        if (packet !== undefined) retained.set(key, packet)
      }
    }
    const isWanted = ({ topic, payload }: Packet): boolean => payload.length > 0 && matches(topic)
    return Readable.from([...retained.values()].filter(isWanted))
  }

  /** Stores a client's will message. */
  async putWill({ id }: Client, packet: Packet): Promise<void> {
    Object.assign(packet, { brokerId: this.broker?.id ?? '', clientId: id })
    const [key, will] = [WILL_PREFIX + hash(id), copyForStorage(packet)]
    if (this.#storePacket(key, will)) this.#wills.set(key, will)
  }

  /** Reads a client's will message; `undefined` if there is none. */
  async getWill({ id }: Client): Promise<Packet | undefined> {
    return this.#inbound.get(WILL_PREFIX + hash(id), isPacket)
  }

  /**
   * Deletes and returns a client's will message. With `brokerId`, the will of a connection to another broker
   * stays.
   */
  async delWill({ id, brokerId }: Client & { brokerId?: string }): Promise<Packet | undefined> {
    const key = WILL_PREFIX + hash(id)
    const isTarget = (will: Packet | undefined): boolean =>
      will !== undefined && (brokerId === undefined || will.brokerId === brokerId)
    if (isTarget(this.#wills.get(key))) this.#wills.delete(key)
    const will = this.#inbound.get(key, isPacket)
    if (!isTarget(will)) return undefined
    this.#state.delete(key)
    return will
  }

  /** Streams the will messages of clients whose brokers are not in `brokers`. */
  streamWill(brokers: Record<string, unknown> = {}): Readable {
    let wills: [string, Packet][] = []
    try {
      wills = this.#inbound.entries(WILL_PREFIX, isPacket)
    } catch (error) {
      // aedes calls this from a timer, where the error of a stopped member would crash the process.
      if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
    }
    return Readable.from(
      wills.map(([, will]) => will).filter(({ brokerId = '' }) => brokers[brokerId] === undefined),
    )
  }

  /** Stops following changes. The stored data stays. */
  async destroy(): Promise<void> {
    clearInterval(this.#redeliveryTimer)
    clearInterval(this.#renewTimer)
    this.#destroyed.abort()
  }
}

/**
 * Returns a function that checks whether a topic matches the subscriptions that the broker granted to a
 * connection. The session's stored subscriptions cannot be used for this, because aedes also stores the
 * topics that `authorizeSubscribe` denied.
 */
function grantedTopicMatcher({ subscriptions }: { subscriptions?: object }): (topic: string) => boolean {
  return subscriptions === undefined ? () => true : createTopicMatcher(Object.keys(subscriptions))
}

/** Copies a packet for storage, without its wire length. */
function copyForStorage(packet: Packet): Packet {
  const { length: _, ...rest } = packet
  return rest
}

/**
 * Returns the size of a queued message that counts towards `queueBytesMax`: its topic plus its payload. A
 * `pubrel` packet has neither.
 */
function bytesOf({ packet: { topic, payload } }: QueuedMessage): number {
  const lengthOf = (part: unknown): number => (isString(part) || isBuffer(part) ? Buffer.byteLength(part) : 0)
  return lengthOf(topic) + lengthOf(payload)
}

function hash(text: string): string {
  return createHash('sha256').update(text).digest('base64url')
}

function outgoingKey(client: string, { brokerId, brokerCounter, messageId }: Packet): string {
  const name = brokerId === undefined ? `id ${messageId}` : `${brokerId} ${brokerCounter}`
  return `${OUTGOING_PREFIX}${hash(client)}/${hash(name)}`
}

/** Extracts the client hash from the state key of an outgoing message. */
function clientHashOf(key: string): string {
  return key.slice(OUTGOING_PREFIX.length, key.indexOf('/', OUTGOING_PREFIX.length))
}

function incomingKey(client: string, { messageId }: Packet): string {
  return `${INCOMING_PREFIX}${hash(client)}/${messageId}`
}
