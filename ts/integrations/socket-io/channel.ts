import type { EventEmitter } from 'node:events'
import { MessageType } from 'socket.io-adapter'
import { codeOf } from '../../common/errors.ts'
import { nameOf } from '../../common/hashed-names.ts'
import { performance } from '../../common/timers.ts'
import { broadcastParts, isPart, isTooLarge, type Part } from '../common/parts.ts'
import { encodingOnce } from '../common/values.ts'
import type { Hub } from './hub.ts'
import { encodeMessage, MessageReader } from './large-messages.ts'
import { RoomTopics } from './rooms.ts'
import type { RemoteServers } from './servers.ts'
import { type AdapterMessage, isMessage, isMessageOrPart, type RoomInterest } from './wire.ts'

/** Maximum length in bytes of a Socket.IO namespace's name as a topic. A longer name is hashed. */
const TOPIC_BYTES_MAX = 128
/**
 * After a member joins, how long packets for a room are sent to all servers instead of only the room's
 * subscribers. The new member's Socket.IO servers may not be known yet.
 */
const JOIN_GRACE_MS = 2_000

/** What a channel needs of its adapter. */
export interface ChannelHost {
  readonly namespace: string
  /** The ID of this server. */
  readonly uid: string
  /** The adapter, which emits `create-room` and `delete-room`. */
  readonly adapter: EventEmitter & { rooms: ReadonlyMap<unknown, unknown>; recovery: unknown }
  readonly servers: RemoteServers
  receive(message: AdapterMessage, from: string): void
  /** Called when `interest` has changed, which the other servers must learn. */
  onInterestChanged(): void
}

/** Chooses the topics on which the servers of one namespace send and receive their messages. */
export class Channel {
  readonly #host: ChannelHost
  /** The topic that all servers of the namespace subscribe to. */
  readonly #topic: string
  #attached: { hub: Hub; rooms: RoomTopics } | undefined
  #interest: RoomInterest
  #memberJoinedAt = 0
  #lastCopyId = 0

  constructor(host: ChannelHost, interest: RoomInterest) {
    this.#host = host
    this.#topic = nameOf(host.namespace, TOPIC_BYTES_MAX)
    this.#interest = interest
  }

  /** Which packets this server needs. It becomes `all` if there are too many rooms to subscribe to each. */
  get interest(): RoomInterest {
    return this.#interest
  }

  /** Subscribes to the topics. Returns a function that unsubscribes, after which messages can still be sent. */
  attach(hub: Hub): () => void {
    const { adapter } = this.#host
    const reader = new MessageReader(hub.cluster, hub.inbound, isMessage)
    const receive = (payload: AdapterMessage | Part, { from }: { from: string }): void => {
      if (isPart(payload) && (payload[0] === this.#host.uid || this.#interest === 'none')) return
      const message = reader.read(payload)
      if (message !== undefined) this.#host.receive(message, from)
    }
    const rooms = new RoomTopics(hub.space, hub.inbound, this.#topic, receive)
    const enter = (room: unknown): void => this.#enter(rooms, room)
    const leave = (room: unknown): void => rooms.leave(room)
    this.#attached = { hub, rooms }
    const unsubscribe = hub.inbound.subscribe(this.#topic, isMessageOrPart, receive)
    // These go first, because a listener of the application may create the room again.
    if (this.#interest === 'rooms')
      adapter.prependListener('create-room', enter).prependListener('delete-room', leave)
    for (const room of adapter.rooms.keys()) enter(room)
    this.startJoinGrace()
    return () => {
      unsubscribe()
      adapter.off('create-room', enter).off('delete-room', leave)
      rooms.close()
    }
  }

  /** Sends all packets to all servers for `JOIN_GRACE_MS`. */
  startJoinGrace(): void {
    this.#memberJoinedAt = performance.now()
  }

  /** Broadcasts a message, in parts if necessary. Throws like `cluster.broadcast` or {@link encodeMessage}. */
  send(message: AdapterMessage): void {
    // An adapter that closed before its lazy cluster started has no other servers.
    if (this.#attached === undefined) return
    const { hub, rooms } = this.#attached
    if (message.type === MessageType.SOCKETS_JOIN) rooms.startJoinGrace(message.data.rooms, hub.roundTrips)
    const topics = this.#roomTopicsOf(message, hub, rooms) ?? [this.#topic]
    const sent = topics.length > 1 ? { ...message, copy: ++this.#lastCopyId } : message
    encodingOnce(sent, () => this.#broadcast(hub, topics, sent))
  }

  #broadcast(hub: Hub, topics: string[], message: AdapterMessage): void {
    try {
      for (const topic of topics) hub.space.broadcast(topic, message)
    } catch (error) {
      if (!isTooLarge(error)) throw error
      // A copy for each room could overflow the send queue.
      const topic = topics.length === 1 ? (topics[0] as string) : this.#topic
      broadcastParts(hub.space, topic, message.uid, encodeMessage(message), error)
    }
  }

  /** Returns the topics of a packet for specific rooms, unless some server may need all packets. */
  #roomTopicsOf(message: AdapterMessage, hub: Hub, rooms: RoomTopics): string[] | undefined {
    if (message.type !== MessageType.BROADCAST || message.data.requestId !== undefined) return undefined
    if (performance.now() - this.#memberJoinedAt < hub.roundTrips.delayMs(JOIN_GRACE_MS)) return undefined
    const { adapter, servers } = this.#host
    // Servers that have been declared dead get these broadcasts after a partition, but only on their own topics.
    if (adapter.recovery !== undefined || servers.running.size === 0) return undefined
    for (const { takes } of servers.running.values())
      if (takes !== 'rooms' && takes !== 'none') return undefined
    return rooms.topics(message.data.opts.rooms)
  }

  #enter(rooms: RoomTopics, room: unknown): void {
    if (this.#interest !== 'rooms') return
    try {
      rooms.enter(room)
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_BUSY') return
      // The member has reached its topic limit, so receive all packets from now on.
      this.#interest = 'all'
      this.#host.onInterestChanged()
    }
  }
}
