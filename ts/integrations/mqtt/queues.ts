import { replicationTimeoutMs } from '../../any-cluster.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { attempt } from '../../common/errors.ts'
import { isAlone } from '../../common/member.ts'
import { perProcess } from '../../common/per-process.ts'
import { isBoolean, isBuffer, isNumber, isString, optional, recordOf } from '../../common/shapes.ts'
import { clearInterval, epochMs, performance, setInterval } from '../../common/timers.ts'
import { fallbacksOf, limitReporterOf, roundTripsOf } from '../../internals.ts'
import { type Broker, type Client, copyForStorage, hash, isSendable, type Packet } from './packets.ts'
import { QueueSizes } from './queue-sizes.ts'
import type { PacketStore } from './store.ts'
import { createTopicMatcher } from './topic-tree.ts'

/** Prefix of the state keys. It is followed by the hashes of a client ID and of a message's ID. */
const OUTGOING_PREFIX = 'o/'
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
 * Maps a QoS 2 packet to a promise that resolves when its queued copies have replicated to another member.
 * `HearsayEmitter` awaits the promise before the publisher gets its acknowledgement.
 */
export const pendingReplications: WeakMap<object, Promise<unknown>> = perProcess(
  'copied packets',
  () => new WeakMap(),
)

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

const isQueued = recordOf<QueuedMessage>({
  packet: isSendable,
  at: isNumber,
  matched: optional(isBoolean),
})

/** The limits of each client's queue, as in the options of the persistence. */
export interface QueueLimits {
  keepMs: number
  queueMax: number
  queueBytesMax: number
}

/** The messages that MQTT clients have not acknowledged yet. */
export class OutgoingQueues {
  readonly #store: PacketStore
  readonly #keepMs: number
  readonly #sizes: QueueSizes
  readonly #clientIdOf: (clientHash: string) => string | undefined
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
        limitReporterOf(this.#store.cluster)('early MQTT acknowledgements', UNREPLICATED_MESSAGES_MAX)
    },
  })
  /**
   * By state key: when to send a queued message to a locally connected client, if the emitter has not
   * delivered it by then.
   */
  readonly #redeliverAt = new Map<string, number>()
  #redeliveryTimer: NodeJS.Timeout | undefined
  #lastQueuedAt = 0

  constructor(
    store: PacketStore,
    limits: QueueLimits,
    clientIdOf: (clientHash: string) => string | undefined,
  ) {
    this.#store = store
    this.#keepMs = limits.keepMs
    this.#sizes = new QueueSizes(limits.queueMax, limits.queueBytesMax)
    this.#clientIdOf = clientIdOf
  }

  watch(): void {
    this.#store.watch(OUTGOING_PREFIX, isQueued, (key, queued) => {
      if (queued === undefined) {
        this.#sizes.delete(clientHashOf(key), key)
        this.#forgetSentMessage(key)
      } else if (this.#ackedEarly.delete(key)) this.#dequeue(key)
      else {
        this.#sizes.set(clientHashOf(key), key, bytesOf(queued))
        this.#scheduleRedelivery(key)
      }
    })
  }

  load(): Promise<void> {
    return this.#store.scan(OUTGOING_PREFIX, isQueued, (key, queued) =>
      this.#sizes.set(clientHashOf(key), key, bytesOf(queued)),
    )
  }

  stopRedeliveries(): void {
    clearInterval(this.#redeliveryTimer)
  }

  /** Queues a message for these clients, and records the replication of one with QoS 2 in `pendingReplications`. */
  add(to: { clientId: string; topic?: string }[], packet: Packet): void {
    this.#lastQueuedAt = Math.max(this.#lastQueuedAt, epochMs())
    const queued: QueuedMessage = {
      packet: { ...copyForStorage(packet), messageId: undefined },
      at: this.#lastQueuedAt,
    }
    // `client.publish` queues a message without a subscription.
    if (to.every(({ topic }) => topic !== undefined)) queued.matched = true
    const wanted = new Set(to.map(({ clientId }) => outgoingKey(clientId, packet)))
    const keys = [...wanted].filter((key) => this.#enqueue(key, queued))
    if (packet.qos !== 2 || keys.length === 0 || isAlone(this.#store.cluster)) return
    const timeoutMs = replicationTimeoutMs(this.#store.cluster, REPLICATION_TIMEOUT_MS)
    const replicated = keys.map((key) =>
      this.#store.state
        .spread(key, { others: 1, timeoutMs })
        .catch(() => fallbacksOf(this.#store.cluster).record('replication')),
    )
    pendingReplications.set(packet, Promise.all(replicated))
  }

  /** Records the message ID of an outgoing packet, or replaces the packet with its `pubrel`. */
  markSent(id: string, packet: Packet): void {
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
      at: this.#store.inbound.get(key, isQueued)?.at ?? epochMs(),
    })
  }

  /** Removes and returns a message. An unsent message has no message ID. */
  remove(id: string, packet: Packet): Packet | undefined {
    const { messageId } = packet
    const sent = this.#sentMessages.get(hash(id))
    const key = messageId === undefined ? outgoingKey(id, packet) : sent?.get(messageId)
    if (key === undefined) return undefined
    if (messageId !== undefined) sent?.delete(messageId)
    if (sent?.size === 0) this.#sentMessages.delete(hash(id))
    const queued = this.#store.inbound.get(key, isQueued)
    if (queued !== undefined) this.#dequeue(key)
    else this.#ackedEarly.set(key, performance.now() + this.#keepMs)
    return queued && { ...queued.packet, messageId }
  }

  /** Lists a client's messages in order of arrival, and deletes those that match no granted subscription. */
  resume(client: Client): Packet[] {
    const { id } = client
    // Reuse the MQTT message IDs of messages that this broker has already sent, so that the client recognizes
    // them.
    const ids = new Map(
      [...(this.#sentMessages.get(hash(id)) ?? [])].map(([messageId, key]) => [key, messageId]),
    )
    const isGranted = grantedTopicMatcher(client)
    const queued: [string, QueuedMessage][] = []
    for (const [key, one] of this.#store.inbound.entries(`${OUTGOING_PREFIX}${hash(id)}/`, isQueued)) {
      if (!one.matched || ids.has(key) || isGranted(one.packet.topic)) queued.push([key, one])
      else this.#dequeue(key)
    }
    queued.sort(
      ([, a], [, b]) => a.at - b.at || (a.packet.brokerCounter ?? 0) - (b.packet.brokerCounter ?? 0),
    )
    return queued.map(([key, { packet }]) => {
      const messageId = packet.messageId ?? ids.get(key)
      if (messageId !== undefined) this.#sentTo(id).set(messageId, key)
      return packet.cmd === 'pubrel' ? { ...packet, messageId } : { dup: false, ...packet, messageId }
    })
  }

  /** Deletes a client's queue. */
  removeAll(id: string): void {
    this.forgetMessageIds(id)
    for (const key of this.#store.state.keys({ prefix: `${OUTGOING_PREFIX}${hash(id)}/` })) this.#dequeue(key)
  }

  /** Forgets the MQTT message IDs of all messages that were sent to a client. */
  forgetMessageIds(id: string): void {
    this.#sentMessages.delete(hash(id))
  }

  /**
   * Forgets the MQTT message IDs of messages that were sent to a client but did not fit in its queue. IDs are
   * normally forgotten when the queue entry is deleted, but these messages never had an entry.
   */
  forgetUnqueuedMessages(client: string): void {
    const sent = this.#sentMessages.get(client)
    for (const [messageId, key] of sent ?? []) if (!this.#sizes.has(client, key)) sent?.delete(messageId)
    if (sent?.size === 0) this.#sentMessages.delete(client)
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

  #sentTo(client: string): Map<number, string> {
    return this.#sentMessages.getOrInsertComputed(hash(client), () => new Map())
  }

  /** Adds a message to its client's queue. Returns false if it was dropped. */
  #enqueue(key: string, queued: QueuedMessage): boolean {
    const [client, bytes] = [clientHashOf(key), bytesOf(queued)]
    if (!this.#sizes.admits(client, key, bytes)) return this.#store.recordDrop('mqttQueueFull')
    if (!this.#store.write(key, queued, this.#keepMs)) return false
    this.#sizes.set(client, key, bytes)
    return true
  }

  #dequeue(key: string): void {
    this.#store.state.delete(key)
    this.#sizes.delete(clientHashOf(key), key)
  }

  /** Returns the client that a queued message is for, if it is connected to this broker. */
  #connectedClient(key: string): NonNullable<Broker['clients']>[string] | undefined {
    const client = this.#clientIdOf(clientHashOf(key))
    return client === undefined ? undefined : this.#store.broker?.clients?.[client]
  }

  #scheduleRedelivery(key: string): void {
    if (this.#connectedClient(key) === undefined) return
    this.#redeliverAt.set(
      key,
      performance.now() + roundTripsOf(this.#store.cluster).delayMs(REDELIVERY_DELAY_MS),
    )
    this.#redeliveryTimer ??= setInterval(
      () => attempt(() => this.#redeliverOverdue()),
      REDELIVERY_INTERVAL_MS,
    ).unref()
  }

  #redeliverOverdue(): void {
    const { current = 0, concurrency = 0 } = this.#store.broker?.mq ?? {}
    // The emitter has a backlog, so overdue messages may still be in its queue.
    if (concurrency > 0 && current >= concurrency) return
    const now = performance.now()
    const matchers = new Map<object, (topic: string) => boolean>()
    for (const [key, due] of this.#redeliverAt) {
      if (due > now) return
      this.#redeliverAt.delete(key)
      const [client, queued] = [this.#connectedClient(key), this.#store.inbound.get(key, isQueued)]
      const isSent = [...(this.#sentMessages.get(clientHashOf(key))?.values() ?? [])].includes(key)
      if (client === undefined || queued === undefined || queued.packet.cmd === 'pubrel' || isSent) continue
      // Publish the message without its broker ID and counter. aedes assigns new ones, and queues it under a
      // new key.
      const { brokerId: _, brokerCounter: __, ...packet } = queued.packet
      this.#dequeue(key)
      if (matchers.getOrInsertComputed(client, () => grantedTopicMatcher(client))(packet.topic))
        client.publish(packet, () => {})
    }
    clearInterval(this.#redeliveryTimer)
    this.#redeliveryTimer = undefined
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

/**
 * Returns the size of a queued message that counts towards `queueBytesMax`: its topic plus its payload. A
 * `pubrel` packet has neither.
 */
function bytesOf({ packet: { topic, payload } }: QueuedMessage): number {
  const lengthOf = (part: unknown): number => (isString(part) || isBuffer(part) ? Buffer.byteLength(part) : 0)
  return lengthOf(topic) + lengthOf(payload)
}

function outgoingKey(client: string, { brokerId, brokerCounter, messageId }: Packet): string {
  const name = brokerId === undefined ? `id ${messageId}` : `${brokerId} ${brokerCounter}`
  return `${OUTGOING_PREFIX}${hash(client)}/${hash(name)}`
}

/** Extracts the client hash from the state key of an outgoing message. */
function clientHashOf(key: string): string {
  return key.slice(OUTGOING_PREFIX.length, key.indexOf('/', OUTGOING_PREFIX.length))
}
