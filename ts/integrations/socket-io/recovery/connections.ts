import { BoundedMap } from '../../../common/bounded.ts'
import type { PacketLog, Replay } from './packet-log.ts'
import { Trail } from './trail.ts'
import { type DisconnectedSession, ID_LENGTH_MAX } from './wire.ts'

/** Maximum number of senders for which a recovered client can be ahead of this server. */
const SENDERS_MAX = 10_000

/** The members of Socket.IO's `Socket` that recovery uses. Some of them are internal to Socket.IO. */
export interface ServerSocket {
  id: string
  pid: string
  recovered: boolean
  rooms: Set<string>
  handshake: { auth: { offset?: unknown } }
  conn: { close(discard: boolean): void }
  packet(packet: { type: number; data: unknown[] }): void
  _onclose(reason: string): void
}

interface Connection {
  socket: ServerSocket
  trail: Trail
  /** The version of the session that it has restored, and how many servers have announced that. */
  version: string | undefined
  announcements: number
}

/** Records which packets are written to each connected client. */
export class Connections {
  readonly #log: PacketLog
  readonly #rooms: Map<string, Set<string>>
  readonly #byId = new Map<string, Connection>()
  readonly #byPid = new Map<string, ServerSocket>()
  /** By sender: the highest number in any trail's `ahead`. */
  readonly #ahead = new BoundedMap<string, number>(SENDERS_MAX)

  /** `rooms` is the adapter's table of the socket IDs in each room. */
  constructor(log: PacketLog, rooms: Map<string, Set<string>>) {
    this.#log = log
    this.#rooms = rooms
  }

  trailOf(id: string): Trail | undefined {
    return this.#byId.get(id)?.trail
  }

  has(pid: string): boolean {
    return this.#byPid.has(pid)
  }

  /** Adds a client. A recovered one has been sent `replay`, for the session `restored`. */
  add(socket: ServerSocket, replay?: Replay, restored?: DisconnectedSession): void {
    const { offset } = socket.handshake.auth
    const start = typeof offset === 'string' && offset.length <= ID_LENGTH_MAX ? offset : undefined
    const active = new Map(restored?.latest)
    // Omit the senders that closed long ago, or each deployment would add to every session.
    const ahead = [...(replay?.covered ?? [])].filter(
      ([server, number]) =>
        number > this.#log.heardFrom(server) && (active.has(server) || this.#log.knows(server)),
    )
    for (const [server, number] of ahead)
      this.#ahead.set(server, Math.max(number, this.#ahead.get(server) ?? 0))
    const replayed = replay?.packets.map(({ position }) => position)
    const trail = new Trail(this.#log, start, replayed, ahead.length > 0 ? new Map(ahead) : undefined)
    this.#log.hasHadClients = true
    if (replay !== undefined) this.#log.hasHadRecoveredClients = true
    this.#byId.set(socket.id, { socket, trail, version: restored?.version, announcements: 0 })
    this.#byPid.set(socket.pid, socket)
  }

  delete({ id, pid }: ServerSocket): void {
    this.#byPid.delete(pid)
    this.#byId.delete(id)
  }

  /**
   * Closes the old connection of a reconnecting client, if this server has not noticed the disconnect. That is
   * safe, because only that client knows its private session ID.
   */
  close(pid: string): void {
    const socket = this.#byPid.get(pid)
    // `_onclose` makes Socket.IO save the session immediately, without waiting for the transport to close.
    socket?._onclose('transport close')
    socket?.conn.close(true)
  }

  /** Counts an announced restore. Returns the ID of a socket whose version a second server has restored too. */
  countAnnouncement(pid: string, version: string): string | undefined {
    const connection = this.#byId.get(this.#byPid.get(pid)?.id ?? '')
    if (connection?.version !== version) return undefined
    connection.announcements++
    return connection.announcements > 1 ? connection.socket.id : undefined
  }

  /** Closes the recovered clients that lack a sender's packets up to `number`, so that they recover again. */
  closeBehind(server: string, number: number): void {
    for (const { socket, trail } of [...this.#byId.values()])
      if (socket.recovered && (trail.ahead?.get(server) ?? 0) < number) this.close(socket.pid)
  }

  /** Lists the IDs of the recovered clients that have a packet already. Call it before the packet is logged. */
  thatHave(server: string, number: number): string[] {
    const isLate = number <= this.#log.heardFrom(server)
    if (!isLate && number > (this.#ahead.get(server) ?? 0)) return []
    const ids: string[] = []
    for (const [id, { socket, trail }] of this.#byId) {
      if (socket.recovered && (isLate || number <= (trail.ahead?.get(server) ?? 0))) ids.push(id)
    }
    return ids
  }

  /**
   * Calls `send` with the rooms `except`, and a temporary room of the sockets `ids`. Socket.IO excludes only rooms,
   * and a socket can leave the room of its own ID.
   */
  excluding(ids: string[], except: string[], send: (except: string[]) => void): void {
    if (ids.length === 0) {
      send(except)
      return
    }
    const room = `skipped by ${this.#log.server}`
    this.#rooms.set(room, new Set(ids))
    try {
      send([...except, room])
    } finally {
      this.#rooms.delete(room)
    }
  }

  /** Adds a packet to the trails of its recipients. */
  record(position: number, rooms: string[], except: string[]): void {
    const excluded =
      except.length === 0 ? undefined : new Set(except.flatMap((room) => [...(this.#rooms.get(room) ?? [])]))
    if (rooms.length === 0) {
      for (const { socket, trail } of this.#byId.values()) if (!excluded?.has(socket.id)) trail.add(position)
    }
    for (const room of rooms) {
      for (const id of this.#rooms.get(room) ?? []) if (!excluded?.has(id)) this.trailOf(id)?.add(position)
    }
  }
}
