import { Adapter, type BroadcastOptions, type Room } from 'socket.io-adapter'
import { throwLater } from '../../common/errors.ts'
import { queueMicrotask } from '../../common/timers.ts'

/**
 * Maximum number of commands that run inside each other's handlers. If each socket's handler repeats a command for
 * the rest of its room, the depth would otherwise be the size of the room.
 */
const NESTED_COMMANDS_MAX = 16

/** The members of Socket.IO's `Socket` that commands use. `_onclose` is internal to Socket.IO. */
export interface LocalSocket {
  id: string
  join(rooms: Room[]): unknown
  leave(room: Room): unknown
  disconnect(close: boolean): unknown
  _onclose(...reason: unknown[]): void
}

/** Socket.IO's in-memory adapter. Its private method `apply` visits the sockets that match the options. */
const inMemory = Adapter.prototype as unknown as Pick<Adapter, 'addAll' | 'delAll'> & {
  apply(opts: BroadcastOptions, visit: (socket: LocalSocket) => void): void
}

/** The sockets whose `disconnecting` has begun. Socket.IO counts them as connected until it emits `disconnect`. */
const closing = new WeakSet<LocalSocket>()

/** The sockets whose `_onclose` is wrapped. */
const guarded = new WeakSet<LocalSocket>()

/** Wraps a socket's `_onclose`, which would run the `disconnecting` handlers again if one of them led back to it. */
function preventNestedClose(socket: LocalSocket): void {
  const close = socket._onclose
  socket._onclose = (...reason) => {
    if (closing.has(socket)) return
    closing.add(socket)
    try {
      close.apply(socket, reason)
    } finally {
      closing.delete(socket)
    }
  }
}

/**
 * Changes the rooms and connections of one server's clients. A *command* is a call of `socketsJoin`, `socketsLeave`
 * or `disconnectSockets`.
 *
 * Each change runs the application's handlers, which may issue further commands. The in-memory adapter runs those
 * immediately, and some crash it. The Redis adapter runs them later. Here a command waits only if it is unsafe, or
 * follows one that waits, and then runs before the outermost call returns.
 */
export class LocalClients {
  readonly #adapter: Adapter
  /** How many joins and commands are in progress, one inside the other. */
  #depth = 0
  /** The rooms whose `create-room` handlers are running. A leave would delete them, because they are still empty. */
  readonly #newRooms: Room[] = []
  /** The IDs of the sockets that are leaving all their rooms. */
  readonly #leavingAll = new Set<string>()
  readonly #waiting: (() => void)[] = []

  constructor(adapter: Adapter) {
    this.#adapter = adapter
  }

  /** Call it when a socket connects. Further calls have no effect. */
  add(socket: LocalSocket): void {
    if (guarded.has(socket)) return
    guarded.add(socket)
    preventNestedClose(socket)
  }

  join(id: string, rooms: Set<Room>): void {
    const { sids } = this.#adapter
    if (!sids.has(id)) sids.set(id, new Set())
    this.#change(() => {
      // A `join-room` handler may disconnect the socket, which the in-memory adapter does not expect.
      for (const room of rooms) if (sids.has(id)) inMemory.addAll.call(this.#adapter, id, new Set([room]))
    })
  }

  leaveAll(id: string): void {
    this.#leavingAll.add(id)
    try {
      inMemory.delAll.call(this.#adapter, id)
    } finally {
      this.#leavingAll.delete(id)
    }
  }

  /** Runs the `create-room` handlers of a room. */
  announceRoom(room: Room, emit: () => boolean): boolean {
    this.#newRooms.push(room)
    try {
      return emit()
    } finally {
      this.#newRooms.pop()
    }
  }

  addSockets(opts: BroadcastOptions, rooms: Room[]): void {
    const joined = [...rooms]
    this.#command(opts, (socket) => {
      // The room would otherwise keep the ID of a socket that has disconnected.
      if (this.#leavingAll.has(socket.id)) queueMicrotask(() => socket.join(joined))
      else socket.join(joined)
    })
  }

  delSockets(opts: BroadcastOptions, rooms: Room[]): void {
    const left = [...rooms]
    this.#command(opts, (socket) => {
      for (const room of left) {
        if (this.#newRooms.includes(room)) this.#waiting.push(() => socket.leave(room))
        else socket.leave(room)
      }
    })
  }

  disconnectSockets(opts: BroadcastOptions, close: boolean): void {
    this.#command(opts, (socket) => {
      if (closing.has(socket)) return
      if (this.#isJoiningNewRoom(socket)) this.#waiting.push(() => socket.disconnect(close))
      else socket.disconnect(close)
    })
  }

  #isJoiningNewRoom({ id }: LocalSocket): boolean {
    return this.#newRooms.some((room) => this.#adapter.sids.get(id)?.has(room))
  }

  #command(opts: BroadcastOptions, visit: (socket: LocalSocket) => void): void {
    const run = (): void => inMemory.apply.call(this.#adapter, opts, visit)
    if (this.#depth >= NESTED_COMMANDS_MAX || this.#waiting.length > 0) this.#waiting.push(run)
    else this.#change(run)
  }

  #change(run: () => void): void {
    this.#depth++
    try {
      run()
    } finally {
      if (this.#depth === 1) this.#runWaiting()
      this.#depth--
    }
  }

  #runWaiting(): void {
    // The handlers add commands during this loop, which then follow in order.
    for (const run of this.#waiting) {
      try {
        run()
      } catch (error) {
        // The command's caller has returned.
        throwLater(error)
      }
    }
    this.#waiting.length = 0
  }
}
