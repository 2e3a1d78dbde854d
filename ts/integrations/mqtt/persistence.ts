import { Readable } from 'node:stream'
import { type ClusterSource, untilSyncEnds } from '../../any-cluster.ts'
import { type Check, integer, knownOptions, object } from '../../common/check.ts'
import { codeOf, HearsayError } from '../../common/errors.ts'
import { TTL_MAX_MS } from '../../common/ttl.ts'
import { FirstUse } from '../../first-use.ts'
import { onMemberStop } from '../../members/stop.ts'
import type { Quota } from '../../namespace.ts'
import { hostNumber } from '../common/host-number.ts'
import { Expiries, isExpiring } from './expiries.ts'
import { IncomingMessages } from './incoming.ts'
import { type Broker, type Client, hash, type Packet, type Subscription } from './packets.ts'
import { OutgoingQueues, type QueueLimits } from './queues.ts'
import { RetainedMessages } from './retained.ts'
import { type SessionLimits, Sessions } from './sessions.ts'
import { PacketStore } from './store.ts'
import { Wills } from './wills.ts'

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

/**
 * Streams packets, or none if the member has stopped, because aedes handles neither a throw nor a stream's error.
 * The client is then disconnected.
 */
function streamOf(list: () => Packet[]): Readable {
  try {
    return Readable.from(list())
  } catch (error) {
    if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
    return Readable.from([])
  }
}

/** Closes a broker's connections, including those that are still logging in, so that their clients move. */
function disconnectClients(broker: Broker): void {
  for (const client of Object.values(broker.clients ?? {})) client.close?.()
  broker.on?.('client', (client: Client) => client.close?.())
}

/** Options of a {@link HearsayPersistence}. */
export interface PersistenceOptions {
  /** Brokers with the same name share their sessions. Default `mqtt`. */
  name?: string | undefined
  /** TTL of messages that are queued for offline clients, in milliseconds. Default one day. */
  keepMs?: number | undefined
  /**
   * TTL of a session after its client's last connection, in milliseconds, or `Infinity`. Default 30 days.
   *
   * Expiry can be up to 25% late. An MQTT 5 client can request a shorter TTL, which applies if its connection
   * and that TTL together are shorter than `sessionMs`.
   */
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

/** The parts of a persistence, on one member. */
interface Parts {
  store: PacketStore
  sessions: Sessions
  expiries: Expiries
  queues: OutgoingQueues
  incoming: IncomingMessages
  retained: RetainedMessages
  wills: Wills
}

function createParts(store: PacketStore, limits: SessionLimits & QueueLimits): Parts {
  const sessions = new Sessions(store, limits, (clientHash) => queues.forgetUnqueuedMessages(clientHash))
  const queues: OutgoingQueues = new OutgoingQueues(store, limits, (clientHash) =>
    sessions.clientIdOf(clientHash),
  )
  const incoming = new IncomingMessages(store, limits.keepMs)
  const wills = new Wills(store)
  const expiries = new Expiries(store, limits, {
    hasSession: (id) => sessions.clientIdOf(hash(id)) !== undefined,
    // It fails only on a stopped member, and every other broker deletes the session too.
    deleteSession: (id) => void deleteSession({ incoming, queues, sessions }, id).catch(() => {}),
    deleteWill: (id) => wills.delete(id, store.broker?.id),
  })
  return { store, sessions, expiries, queues, incoming, retained: new RetainedMessages(store), wills }
}

async function deleteSession(
  parts: Pick<Parts, 'incoming' | 'queues' | 'sessions'>,
  id: string,
): Promise<void> {
  parts.incoming.deleteAll(id)
  parts.queues.removeAll(id)
  await parts.sessions.removeAll(id)
}

/**
 * An aedes `persistence` that replicates sessions, queued messages, retained messages and wills to all
 * brokers.
 *
 * A client with `clean: false` can reconnect to any broker. When the member stops, its broker's clients are
 * disconnected.
 *
 * A queued message is delivered only if it matches a subscription that the current connection was granted,
 * and is otherwise deleted. It can arrive seconds late and out of order if its receiver changes brokers while
 * it replicates. A retained message that is too large to store deletes the topic's previous one.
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
  readonly #member: FirstUse<Parts>
  readonly #destroyed = new AbortController()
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
    const limits = {
      keepMs: Math.ceil(hostNumber(keepMs, 'keepMs', { min: 1, max: TTL_MAX_MS })),
      sessionMs,
      queueMax,
      queueBytesMax,
      subscriptionsMax,
    }
    const host = { name, quota: options.quota, signal: this.#destroyed.signal, broker: () => this.broker }
    this.#member = new FirstUse(source, (cluster) => createParts(new PacketStore(cluster, host), limits))
  }

  get #parts(): Parts {
    const { opened } = this.#member
    if (opened !== undefined) return opened
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'the persistence was used before its setup had finished')
  }

  /** Loads the cluster's sessions. aedes calls it when the broker starts. */
  async setup(broker: Broker): Promise<void> {
    this.broker = broker
    const { store, sessions, expiries, queues, retained, wills } =
      this.#member.running ?? (await this.#member.use((parts) => parts))
    for (const part of [sessions, queues, retained, wills]) part.watch()
    expiries.watch(broker)
    const cancelDisconnect = onMemberStop(store.cluster, () => disconnectClients(broker))
    this.#destroyed.signal.addEventListener('abort', () => {
      cancelDisconnect()
      queues.stopRedeliveries()
      sessions.stopRenewals()
    })
    // Wait for the shared state, because aedes accepts clients once `setup` resolves. A client whose session
    // had not replicated yet would be given an empty session.
    await untilSyncEnds(store.cluster)
    for (const part of [sessions, queues, retained]) await part.load()
    if (!this.#destroyed.signal.aborted) sessions.startRenewals()
  }

  /** Adds subscriptions to the session of a client. */
  addSubscriptions(client: Client, added: Subscription[]): Promise<void> {
    return this.#parts.sessions.add(client, added)
  }

  /** Removes subscriptions from the session of a client. */
  removeSubscriptions({ id }: Client, topics: string[]): Promise<void> {
    return this.#parts.sessions.remove(id, topics)
  }

  /**
   * Lists a client's subscriptions. aedes calls it when the client connects, so it also renews the session's
   * TTL, or deletes a session that has expired.
   */
  async subscriptionsByClient({ id }: Client): Promise<Subscription[]> {
    if (this.#parts.expiries.hasExpired(id)) await deleteSession(this.#parts, id)
    return this.#parts.sessions.resume(id)
  }

  /** Lists the QoS 1 and 2 subscriptions that match a topic, with their clients. */
  subscriptionsByTopic(topic: string): Promise<(Subscription & { clientId: string })[]> {
    return resolveSync(() => this.#parts.sessions.match(topic))
  }

  /** Removes all subscriptions of a client. For a closed MQTT 5 connection, it only marks the session as expired. */
  async cleanSubscriptions(client: Client): Promise<void> {
    if (isExpiring(client)) return this.#parts.expiries.markExpired(client)
    this.#parts.queues.forgetMessageIds(client.id)
    await this.#parts.sessions.removeAll(client.id)
  }

  /** Counts the stored subscriptions and clients. */
  async countOffline(): Promise<{ subsCount: number; clientsCount: number }> {
    return this.#parts.sessions.count()
  }

  /** Streams the IDs of the clients that subscribe to a topic. */
  getClientList(topic: string): Readable {
    return Readable.from(this.#parts.sessions.subscribersOf(topic))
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
      const { expiries, queues } = this.#parts
      const unexpired = to.filter(({ clientId }) => !expiries.hasExpired(clientId))
      queues.add(unexpired, packet)
    })
  }

  /** Records the message ID of an outgoing packet, or replaces the packet with its `pubrel`. */
  async outgoingUpdate({ id }: Client, packet: Packet): Promise<void> {
    this.#parts.queues.markSent(id, packet)
  }

  /**
   * Removes and returns a message that the client has acknowledged or must not receive. An unsent message has
   * no message ID.
   */
  async outgoingClearMessageId({ id }: Client, packet: Packet): Promise<Packet | undefined> {
    return this.#parts.queues.remove(id, packet)
  }

  /**
   * Streams the messages that are queued for a client, in order of arrival. Deletes those that match none of
   * its granted subscriptions. Streams none for a closed MQTT 5 connection, because aedes would delete them.
   */
  outgoingStream(client: Client): Readable {
    return streamOf(() => (isExpiring(client) ? [] : this.#parts.queues.resume(client)))
  }

  /** Stores a client's QoS 2 message until the client releases it. */
  async incomingStorePacket({ id }: Client, packet: Packet): Promise<void> {
    this.#parts.incoming.add(id, packet)
  }

  /** Reads a message stored by `incomingStorePacket`; rejects if there is none. */
  async incomingGetPacket({ id }: Client, packet: Packet): Promise<Packet> {
    return this.#parts.incoming.get(id, packet)
  }

  /** Deletes a message stored by `incomingStorePacket`; rejects if there is none. */
  async incomingDelPacket({ id }: Client, packet: Packet): Promise<void> {
    this.#parts.incoming.delete(id, packet)
  }

  /** Deletes all of a client's messages stored by `incomingStorePacket`, unless its session may have moved. */
  async cleanIncoming(client: Client): Promise<void> {
    if (!isExpiring(client) || client.clean) this.#parts.incoming.deleteAll(client.id)
  }

  /** Stores the retained message of a topic. An empty payload deletes it. */
  storeRetained(packet: Packet): Promise<void> {
    return resolveSync(() => this.#parts.retained.set(packet))
  }

  /** Streams the retained messages that match a pattern. */
  createRetainedStream(pattern: string): Readable {
    return this.createRetainedStreamCombi([pattern])
  }

  /** Streams the retained messages that match any of these patterns, each once. */
  createRetainedStreamCombi(patterns: string[]): Readable {
    return streamOf(() => this.#parts.retained.match(patterns))
  }

  /** Stores a client's will message. */
  async putWill({ id }: Client, packet: Packet): Promise<void> {
    this.#parts.wills.set(id, packet)
  }

  /** Reads a client's will message; `undefined` if there is none. */
  async getWill({ id }: Client): Promise<Packet | undefined> {
    return this.#parts.wills.get(id)
  }

  /**
   * Deletes and returns a client's will message. With `brokerId`, the will of a connection to another broker
   * stays.
   */
  async delWill({ id, brokerId }: Client & { brokerId?: string }): Promise<Packet | undefined> {
    try {
      return this.#parts.wills.delete(id, brokerId)
    } catch (error) {
      // aedes would emit `error`. Another broker publishes the will.
      if (codeOf(error) === 'ERR_HEARSAY_STOPPED') return undefined
      throw error
    }
  }

  /**
   * Streams the will messages of clients whose brokers are not in `brokers`.
   *
   * aedes passes its own `broker.brokers` to publish these wills. The persistence then publishes them itself,
   * deletes those that the broker rejects, and streams none.
   */
  streamWill(brokers: Record<string, unknown> = {}): Readable {
    const { broker } = this
    const { wills } = this.#parts
    return Readable.from(
      brokers === broker?.brokers ? wills.publishOrphans(broker, brokers) : wills.orphans(brokers),
    )
  }

  /** Stops following changes. The stored data stays. */
  async destroy(): Promise<void> {
    this.#destroyed.abort()
  }
}
