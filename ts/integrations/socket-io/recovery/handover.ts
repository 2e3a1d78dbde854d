import { performance } from '../../../common/timers.js'
import type { DeliveryOrder, LogEntry } from './packet-log.js'
import { HANDOVER_PACKETS_MAX } from './trail.js'
import type { PacketNumbers, SavedSession, SessionHandover } from './wire.js'

/** Builds the handover of a server's sessions. It omits the order of the packets before position `from`. */
export function createHandover(source: DeliveryOrder, sessions: SavedSession[], from = 0): SessionHandover {
  const heard = source.heard()
  const indexes = new Map(heard.map(([server], index) => [server, index]))
  const first = Math.max(from, source.first, source.end - HANDOVER_PACKETS_MAX)
  const order: SessionHandover['order'] = []
  for (let position = first; position < source.end; position++) {
    const { server, number, previous } = source.entryAt(position) as LogEntry
    const index = indexes.get(server) ?? -1
    order.push(previous === number - 1 ? [index, number] : [index, number, previous])
  }
  return {
    server: source.server,
    heard,
    order,
    first,
    sessions,
    uptimeMs: performance.now() - source.heardSince,
  }
}

/** The delivery order of a server that has closed, from the first message of its handover. */
export class ClosedServer implements DeliveryOrder {
  readonly server: string
  readonly heardSince: number
  readonly closedAt: number
  /** Whether the handover came directly, so that no other server has had it for much longer. */
  readonly isTimely: boolean
  readonly first: number
  readonly end: number
  readonly #heard: PacketNumbers
  readonly #latest: PacketNumbers
  readonly #order: SessionHandover['order']

  constructor({ server, heard, order, first, uptimeMs, ageMs = 0 }: SessionHandover, isTimely: boolean) {
    const now = performance.now()
    const senders = new Set(order.map(([index]) => index))
    this.server = server
    this.heardSince = now - uptimeMs
    this.closedAt = now - ageMs
    this.isTimely = isTimely
    this.first = first
    this.end = first + order.length
    this.#heard = heard
    this.#latest = heard.filter((_, index) => senders.has(index))
    this.#order = order
  }

  entryAt(position: number): LogEntry | undefined {
    const entry = this.#order[position - this.first]
    if (entry === undefined) return undefined
    const [index, number, previous = Math.max(number - 1, 0)] = entry
    return { server: this.#heard[index]?.[0] ?? '', number, previous }
  }

  heard(): PacketNumbers {
    return this.#heard
  }

  latest(): PacketNumbers {
    return [...this.#latest]
  }
}
