import { BoundedMap } from '../../common/bounded.ts'
import type { RoundTrips } from '../../common/round-trips.ts'
import { performance } from '../../common/timers.ts'
import type { Inbound } from '../../messages/inbound.ts'
import type { Namespace } from '../../namespace.ts'
import type { Part } from '../common/parts.ts'
import { topicOf } from '../common/topic.ts'
import { type AdapterMessage, isMessageOrPart } from './wire.ts'

/**
 * Maximum number of rooms for which a packet is sent on each room's own topic. A packet for more rooms goes
 * to all servers.
 */
const ROOMS_PER_PACKET_MAX = 8
/**
 * After `socketsJoin`, how long the room's packets are sent to all servers. This gives servers whose clients
 * have just joined the room time to subscribe to its topic.
 */
const JOIN_GRACE_MS = 3_000
const JOINING_ROOMS_MAX = 10_000

type RoomListener = (payload: AdapterMessage | Part, sender: { from: string }) => void

/**
 * Maps the rooms of a Socket.IO namespace to topics. A server subscribes to the rooms in which it has
 * clients.
 */
export class RoomTopics {
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #topicPrefix: string
  readonly #listener: RoomListener
  readonly #unsubscribers = new Map<unknown, () => void>()
  /**
   * The rooms of recent `socketsJoin` calls, each with the time until which its packets go to all servers.
   */
  readonly #joiningRooms = new BoundedMap<string, number>(JOINING_ROOMS_MAX, {
    evicted: (until) => {
      this.#allJoiningUntil = until
    },
  })
  /** If `#joiningRooms` has overflowed, the packets of every room go to all servers until this time. */
  #allJoiningUntil = 0

  constructor(space: Namespace, inbound: Inbound, topic: string, listener: RoomListener) {
    this.#inbound = inbound
    this.#space = space
    // Include the length, because one namespace's name can start with another's name and a space.
    this.#topicPrefix = `room ${topic.length} ${topic} `
    this.#listener = listener
  }

  /** Subscribes to a room when its first local client joins. Throws like `subscribe`. */
  enter(room: unknown): void {
    this.#unsubscribers.set(
      room,
      this.#inbound.subscribe(this.#topicOfRoom(room), isMessageOrPart, this.#listener),
    )
  }

  /** Unsubscribes from a room when its last local client leaves. */
  leave(room: unknown): void {
    this.#unsubscribers.get(room)?.()
    this.#unsubscribers.delete(room)
  }

  close(): void {
    for (const unsubscribe of this.#unsubscribers.values()) unsubscribe()
    this.#unsubscribers.clear()
  }

  /** Sends these rooms' packets to all servers for `JOIN_GRACE_MS`. Call it for each `socketsJoin`. */
  startJoinGrace(rooms: readonly unknown[], roundTrips: RoundTrips): void {
    const now = performance.now()
    const graceMs = roundTrips.delayMs(JOIN_GRACE_MS)
    this.#joiningRooms.deleteWhile((until) => until <= now)
    for (const room of rooms) this.#joiningRooms.set(String(room), now + graceMs)
  }

  /** Returns the topics for a packet to these rooms, or undefined if it must go to all servers. */
  topics(rooms: readonly unknown[]): string[] | undefined {
    const now = performance.now()
    if (rooms.length === 0 || rooms.length > ROOMS_PER_PACKET_MAX || this.#allJoiningUntil > now)
      return undefined
    if (rooms.some((room) => (this.#joiningRooms.get(String(room)) ?? 0) > now)) return undefined
    return rooms.map((room) => this.#topicOfRoom(room))
  }

  #topicOfRoom(room: unknown): string {
    // Include the type, because Socket.IO treats 5 and '5' as different rooms.
    return topicOf(this.#space, `${this.#topicPrefix}${typeof room} ${String(room)}`)
  }
}
