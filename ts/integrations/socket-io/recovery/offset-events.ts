import { performance } from '../../../common/timers.js'
import { isAddressedTo, type LoggedPacket, type PacketLog } from './packet-log.js'
import type { RecoveryHost } from './peers.js'
import type { ClientSession } from './wire.js'

const OFFSET_EVENT = 'hearsay:offset'
/** How long clients share one event. It must stay in the log, in case a client's connection loses it. */
const SHARE_MS = 1_000

interface SharedEvent {
  packet: Promise<LoggedPacket | undefined>
  at: number
  /** The end of the log when the event was emitted. */
  from: number
  /** The sessions that have been sent the event. */
  pids: Set<string>
}

/** Creates the events that only give a client a new offset, which no longer matches older copies of its session. */
export class OffsetEvents {
  readonly #log: PacketLog
  readonly #host: RecoveryHost
  #shared: SharedEvent | undefined

  constructor(log: PacketLog, host: RecoveryHost) {
    this.#log = log
    this.#host = host
  }

  /**
   * Resolves with an event that a client has never received, to add to its replay. With an event for each client,
   * every replay of a mass reconnect would scan the events of all earlier clients.
   */
  sharedFor(session: ClientSession): Promise<LoggedPacket | undefined> {
    if (this.#shared === undefined || !this.#canShare(this.#shared, session)) {
      const { end: from, server } = this.#log
      // No client is in the room that has this server's random ID as its name.
      this.#shared = { packet: this.emit(server), at: performance.now(), from, pids: new Set() }
    }
    this.#shared.pids.add(session.pid)
    return this.#shared.packet
  }

  #canShare({ at, from, pids }: SharedEvent, session: ClientSession): boolean {
    if (performance.now() - at > SHARE_MS || pids.has(session.pid)) return false
    // A legacy server replays all packets after an offset, so the event must follow those that the client has.
    for (let position = from; position < this.#log.end; position++) {
      const packet = this.#log.entryAt(position)
      if (packet === undefined || isAddressedTo(session, packet)) return false
    }
    return true
  }

  /** Broadcasts an event to a room. Resolves with undefined if the log has not retained it. */
  async emit(room: string): Promise<LoggedPacket | undefined> {
    const [data, from] = [[OFFSET_EVENT], this.#log.end]
    await this.#host.emit(room, data)
    for (let position = from; position < this.#log.end; position++) {
      const packet = this.#log.entryAt(position)
      if (packet?.data === data) return packet
    }
    return undefined
  }
}
