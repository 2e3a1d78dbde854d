import { performance } from '../../../common/timers.ts'
import type { LoggedPacket, PacketLog } from './packet-log.ts'
import type { RecoveryHost } from './peers.ts'

const OFFSET_EVENT = 'hearsay:offset'
/** How long clients share one event. It must stay in the log, in case a client's connection loses it. */
const SHARE_MS = 1_000

interface SharedEvent {
  packet: LoggedPacket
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
   * Returns an event that a client has never received, to add to its replay, or undefined if the log cannot retain
   * one. With an event for each client, every replay of a mass reconnect would scan the events of all earlier clients.
   */
  sharedFor(pid: string): LoggedPacket | undefined {
    if (!this.#canShareWith(pid)) {
      const { end, server } = this.#log
      // No client is in the room that has this server's random ID as its name.
      this.#host.emit(server, [OFFSET_EVENT])
      const packet = this.#log.entryAt(end)
      this.#shared = packet && { packet, pids: new Set() }
    }
    this.#shared?.pids.add(pid)
    return this.#shared?.packet
  }

  sendTo(id: string): void {
    this.#host.emit(id, [OFFSET_EVENT])
  }

  #canShareWith(pid: string): boolean {
    if (this.#shared === undefined) return false
    const { packet, pids } = this.#shared
    return performance.now() - packet.at <= SHARE_MS && packet.position >= this.#log.first && !pids.has(pid)
  }
}
