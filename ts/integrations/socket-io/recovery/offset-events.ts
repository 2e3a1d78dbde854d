import { performance } from '../../../common/timers.js'
import type { LoggedPacket, PacketLog } from './packet-log.js'
import type { RecoveryHost } from './peers.js'

const OFFSET_EVENT = 'hearsay:offset'
/** How long clients share one event. It must stay in the log, in case a client's connection loses it. */
const SHARE_MS = 1_000

/** Creates the events that only give a client a new offset, which no longer matches older copies of its session. */
export class OffsetEvents {
  readonly #log: PacketLog
  readonly #host: RecoveryHost
  #shared: { packet: Promise<LoggedPacket | undefined>; at: number; pids: Set<string> } | undefined

  constructor(log: PacketLog, host: RecoveryHost) {
    this.#log = log
    this.#host = host
  }

  /**
   * Resolves with an event that a client has never received, to add to its replay. With an event for each client,
   * every replay of a mass reconnect would scan the events of all earlier clients.
   */
  sharedFor(pid: string): Promise<LoggedPacket | undefined> {
    const at = performance.now()
    // No client is in the room that has this server's random ID as its name.
    if (this.#shared === undefined || at - this.#shared.at > SHARE_MS || this.#shared.pids.has(pid))
      this.#shared = { packet: this.emit(this.#log.server), at, pids: new Set() }
    this.#shared.pids.add(pid)
    return this.#shared.packet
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
