import { BoundedMap } from '../../common/bounded.js'
import { performance } from '../../common/timers.js'
import type { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { topicOf } from '../common/topic.js'
import { isMessage, type Numbered } from './wire.js'

/** A packet for more rooms goes to all servers. */
const ROOMS_MAX = 8
/** After a server was told to let clients into a room, packets for the room go to all servers for this long: the server has to subscribe first. */
const JOIN_GRACE_MS = 3_000
const JOINING_MAX = 10_000

type RoomListener = (message: Numbered, sender: { from: string }) => void

/** The rooms of a Socket.IO namespace as topics: a server subscribes to those in which it has clients. */
export class Rooms {
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #before: string
  readonly #listener: RoomListener
  readonly #ends = new Map<unknown, () => void>()
  /** Rooms that other servers were just told to fill, oldest first. */
  readonly #joining = new BoundedMap<string, number>(JOINING_MAX, {
    evicted: (until) => {
      this.#anyUntil = until
    },
  })
  /** Until then any room may have been filled a moment ago: there were too many to remember. */
  #anyUntil = 0

  constructor(space: Namespace, inbound: Inbound, topic: string, listener: RoomListener) {
    this.#inbound = inbound
    this.#space = space
    // With its length, as a namespace may have a name that begins with another's and a space.
    this.#before = `room ${topic.length} ${topic} `
    this.#listener = listener
  }

  /** The first client enters a room here. Throws as `subscribe` does. */
  enter(room: unknown): void {
    this.#ends.set(room, this.#inbound.subscribe(this.#topic(room), isMessage, this.#listener))
  }

  /** The last client of this server has left a room. */
  leave(room: unknown): void {
    this.#ends.get(room)?.()
    this.#ends.delete(room)
  }

  close(): void {
    for (const end of this.#ends.values()) end()
    this.#ends.clear()
  }

  /** Other servers are told to let clients into these rooms. */
  fill(rooms: readonly unknown[]): void {
    const now = performance.now()
    this.#joining.deleteWhile((until) => until <= now)
    for (const room of rooms) this.#joining.set(String(room), now + JOIN_GRACE_MS)
  }

  /** The topics to which a packet for these rooms goes; undefined if it must go to all servers. */
  topics(rooms: readonly unknown[]): string[] | undefined {
    const now = performance.now()
    if (rooms.length === 0 || rooms.length > ROOMS_MAX || this.#anyUntil > now) return undefined
    if (rooms.some((room) => (this.#joining.get(String(room)) ?? 0) > now)) return undefined
    return rooms.map((room) => this.#topic(room))
  }

  #topic(room: unknown): string {
    // For Socket.IO the rooms 5 and '5' are two.
    return topicOf(this.#space, `${this.#before}${typeof room} ${String(room)}`)
  }
}
