import { performance } from '../../../common/timers.ts'
import type { DeliveryOrder, LogEntry } from './packet-log.ts'
import { HANDOVER_PACKETS_MAX } from './trail.ts'
import type { PacketNumbers, SavedSession, SessionHandover } from './wire.ts'

/** Builds the handover of a server's sessions. */
export function createHandover(source: DeliveryOrder, sessions: SavedSession[]): SessionHandover {
  const heard = source.heard()
  const indexes = new Map(heard.map(([server], index) => [server, index]))
  const first = Math.max(source.first, source.end - HANDOVER_PACKETS_MAX)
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

/** Omits the sessions that another server may have restored, for a receiver that cannot ask that server. */
export const withoutRequested = (sessions: SavedSession[]): SavedSession[] =>
  sessions.filter(({ wasRequested }) => !wasRequested)

/** Builds a later message of a handover. Its `first` lies beyond the log, and is never 0, which marks it as such. */
export function continuationOf(whole: SessionHandover, sessions: SavedSession[]): SessionHandover {
  return { ...whole, sessions, peers: [], heard: [], order: [], first: whole.first + whole.order.length + 1 }
}

/** The first message of a handover lists a sender, unless its log has always been empty. */
export const isContinuation = ({ heard, first }: SessionHandover): boolean => heard.length === 0 && first > 0

/** The delivery order of a server that has closed, from the first message of its handover. */
export class ClosedServer implements DeliveryOrder {
  readonly server: string
  readonly heardSince: number
  readonly closedAt: number
  /** Whether the handover came directly, so that no other server has had it for much longer. */
  readonly isTimely: boolean
  /** Whether its touched sessions may have been restored by a server that this one cannot query. */
  isOutdated = false
  /** The other servers that it counted when it closed. Undefined if the handover was forwarded. */
  readonly peers: readonly string[] | undefined
  readonly first: number
  readonly end: number
  readonly #heard: PacketNumbers
  readonly #latest: PacketNumbers
  readonly #order: SessionHandover['order']

  constructor(
    { server, heard, order, first, uptimeMs, peers, ageMs = 0 }: SessionHandover,
    isTimely: boolean,
  ) {
    const now = performance.now()
    const senders = new Set(order.map(([index]) => index))
    this.server = server
    this.heardSince = now - uptimeMs
    this.closedAt = now - ageMs
    this.isTimely = isTimely
    this.peers = peers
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
