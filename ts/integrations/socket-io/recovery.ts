import type { Session } from 'socket.io-adapter'
import { BoundedMap } from '../../common/bounded.js'
import { after, performance, type Timer } from '../../common/timers.js'

/** Maximum number of retained packets and sessions; the oldest are evicted first. */
const RETAINED_MAX = 100_000
/** How often expired packets and sessions are removed. */
const SWEEP_INTERVAL_MS = 5_000
/** Memory that a kept packet takes besides its content, in bytes. */
const PACKET_BYTES = 300
/** Servers whose last packet number is remembered, at most. */
const SERVERS_MAX = 10_000
/** Longest session id and offset that are taken from a client. Those of Socket.IO are shorter. */
const ID_MAX = 64

/** Closed servers whose sessions are kept, at most. */
const ESTATES_MAX = 100
/** What a closing server leaves to the others at most: the order of its last packets, and the sessions in each message. */
const ORDER_MAX = 20_000
const SESSIONS_EACH = 100

/** What a client had when its connection broke. */
export interface Broken {
  session: Omit<Session, 'missedPackets'>
  /** By server: the number up to which the client had got all packets that were for it. */
  had: [server: string, number: number][]
  /** How long ago the client's server started. Earlier packets of servers that are not in `had` were not for the client. Older versions send none. */
  uptimeMs?: number | undefined
  /** By server: the age of its oldest packet that the client missed. Missing in inherited sessions, and from older versions. */
  missedMs?: [server: string, ageMs: number][] | undefined
}

/** What a server that closes leaves to the others, in several parts. */
export interface Estate {
  server: string
  /** The number of the last packet of each server. */
  heard: [server: string, number: number][]
  /** Packets in the order of their delivery: the place of their server in `heard`, and the number. */
  order: [index: number, number: number][]
  /** The position of the first packet of `order`. */
  first: number
  sessions: Broken['session'][]
  /** As in {@link Broken}. */
  uptimeMs?: number | undefined
}

interface Inherited extends Omit<Estate, 'sessions'> {
  sessions: Map<string, Broken['session']>
}

/** A session, and how far its client had come. */
export interface Wanted {
  /** The server that has the session. */
  server: string
  pid: string
  /** The position of the last packet that the client had, in the order in which that server delivered them. */
  position: number
}

/** To whom a packet goes. */
interface Audience {
  rooms: string[]
  except: string[]
}

interface RetainedPacket extends Audience {
  server: string
  number: number
  /** The content of the packet as clients get it, with the offset as its last element. */
  data: unknown[]
  at: number
  bytes: number
}

/**
 * What Socket.IO's connection state recovery needs of one server. Each server numbers its packets, and every server keeps the packets of
 * all servers for a while. So the last number that a client had of each server tells any server which packets the client missed, in
 * whatever order they came.
 */
export class Recovery {
  readonly #server: string
  readonly #keepMs: number
  readonly #bytesMax: number
  readonly #startedAt = performance.now()
  /** The kept packets, in the order of their delivery to the clients of this server. Those before `#first` are forgotten. */
  #packets: (RetainedPacket | undefined)[] = []
  /** Bytes of all packets. */
  bytes = 0
  #sweeper: Timer | undefined
  /** The position of the first packet of `#packets`, and of the first that has not expired. */
  #begin = 0
  #first = 0
  /** By server: the number and time of its last packet, and the number from which all its packets are here. */
  readonly #received = new BoundedMap<string, { last: number; at: number; since: number }>(SERVERS_MAX)
  readonly #estates = new BoundedMap<string, Inherited & { until: number }>(ESTATES_MAX)
  readonly #sessions = new BoundedMap<string, { session: Broken['session']; until: number }>(RETAINED_MAX)
  /**
   * By session id, what clients that came from another server asked for. One that loses its connection before it gets a packet here asks
   * for the same again.
   */
  readonly #arrived = new BoundedMap<string, { wanted: Wanted; broken: Broken; until: number }>(RETAINED_MAX)
  /** By session id, the members to which sessions of this server went. */
  readonly #departed = new BoundedMap<string, { to: string; until: number }>(RETAINED_MAX)
  readonly #tables = [this.#sessions, this.#arrived, this.#departed, this.#estates]
  /** The content of packets that Socket.IO could not encode. */
  readonly #discarded = new WeakSet<unknown[]>()

  /** Keeps packets and sessions for `keepMs`, and packets of `bytesMax` at most. */
  constructor(server: string, keepMs: number, bytesMax: number = 16_000_000) {
    this.#server = server
    this.#keepMs = keepMs
    this.#bytesMax = bytesMax
  }

  /** Forgets everything. */
  close(): void {
    this.#sweeper?.cancel()
    this.#sweeper = undefined
    this.#packets = []
    this.bytes = 0
    for (const table of this.#tables) table.clear()
  }

  /** Frees the memory of what nobody can ask for any more, also when no further packets come. */
  #sweep(): void {
    const now = performance.now()
    this.#prune(now)
    for (const table of this.#tables) table.deleteWhile(({ until }) => until <= now)
    this.#sweeper = undefined
    if (this.#first < this.#end || this.#tables.some(({ size }) => size > 0)) this.#sweepLater()
  }

  #sweepLater(): void {
    this.#sweeper ??= after(SWEEP_INTERVAL_MS, () => this.#sweep()).unref()
  }

  /** The number of the next packet of this server. */
  get next(): number {
    return (this.#received.get(this.#server)?.last ?? 0) + 1
  }

  /** Keeps a packet that is about to be delivered. Returns the offset by which a client names it. */
  keep(server: string, number: number, data: unknown[], { rooms, except }: Audience): string {
    const received = this.#received.get(server)
    const since = received?.last === number - 1 ? received.since : number
    const now = performance.now()
    this.#received.set(server, { last: number, at: now, since })
    const bytes = PACKET_BYTES + bytesOf(data)
    this.#packets.push({ server, number, data, rooms, except, at: now, bytes })
    this.bytes += bytes
    this.#prune(now)
    this.#sweepLater()
    return this.offset
  }

  /** The offset of the last packet that was kept. */
  get offset(): string {
    return `${this.#server} ${this.#end - 1}`
  }

  /** Leaves a packet out of recoveries: one that cannot be encoded would make each of them throw. */
  discard(data: unknown[]): void {
    this.#discarded.add(data)
  }

  /** Keeps the session of a client that has lost its connection to this server. */
  persist(session: Broken['session']): void {
    this.#remember(this.#sessions, session.pid, { session })
  }

  /** Remembers a session that came from another server, with what its client asked for. */
  arrive(wanted: Wanted, broken: Broken): void {
    this.#remember(this.#arrived, wanted.pid, { wanted, broken })
  }

  /** Remembers to which member a session of this server has gone. */
  depart(pid: string, to: string): void {
    this.#remember(this.#departed, pid, { to })
  }

  /** The member to which a session of this server went last. */
  takerOf(pid: string): string | undefined {
    const found = this.#departed.get(pid)
    return found !== undefined && found.until > performance.now() ? found.to : undefined
  }

  #remember<T>(table: BoundedMap<string, T & { until: number }>, key: string, what: T): void {
    const now = performance.now()
    table.set(key, { ...what, until: now + this.#keepMs })
    table.deleteWhile(({ until }) => until <= now)
    this.#sweepLater()
  }

  /** Whether the client of this session was here last, as far as it knows. */
  mayHave({ server, pid }: Wanted): boolean {
    return server === this.#server || this.#arrived.has(pid)
  }

  /** Gives away a session of this server or of one that has closed, once; undefined if it is not here, or the offset is too old. */
  take(wanted: Wanted): Broken | undefined {
    const { server, pid, position } = wanted
    if (!Number.isInteger(position)) return undefined
    if (server !== this.#server) return this.#takeAgain(wanted) ?? this.#takeInherited(wanted)
    const found = this.#sessions.get(pid)
    if (found === undefined || found.until < performance.now()) return undefined
    if (position < this.#first || position >= this.#end) return undefined
    this.#sessions.delete(pid)
    const after = this.#from(position + 1)
    const received = [...this.#received].map(([name, { last }]): [string, number] => [name, last])
    const { session } = found
    const now = performance.now()
    const missed = new Map<string, number>()
    for (const packet of after) {
      if (!missed.has(packet.server) && isFor(session, packet)) missed.set(packet.server, now - packet.at)
    }
    return {
      session,
      had: hadBefore(received, after),
      uptimeMs: now - this.#startedAt,
      missedMs: [...missed],
    }
  }

  /** Adds to the ages in `broken` the time for which it has been in a table, where it expires at `until`. */
  #aged({ uptimeMs, missedMs, ...rest }: Broken, until: number): Broken {
    const ms = performance.now() - (until - this.#keepMs)
    return {
      ...rest,
      uptimeMs: uptimeMs === undefined ? undefined : uptimeMs + ms,
      missedMs: missedMs?.map(([server, ageMs]) => [server, ageMs + ms]),
    }
  }

  /** The session of a client that came from another server and lost its connection before it got a packet here: it has what it had then. */
  #takeAgain({ server, pid, position }: Wanted): Broken | undefined {
    const [arrival, found] = [this.#arrived.get(pid), this.#sessions.get(pid)]
    const now = performance.now()
    if (arrival === undefined || arrival.until < now || found === undefined || found.until < now)
      return undefined
    if (arrival.wanted.server !== server || arrival.wanted.position !== position) return undefined
    this.#arrived.delete(pid)
    this.#sessions.delete(pid)
    return this.#aged({ ...arrival.broken, session: found.session }, arrival.until)
  }

  #takeInherited({ server, pid, position }: Wanted): Broken | undefined {
    const estate = this.#estates.get(server)
    const session = estate?.sessions.get(pid)
    if (estate === undefined || session === undefined || estate.until < performance.now()) return undefined
    const { heard: received, order, first, uptimeMs, until } = estate
    if (position < first || position >= first + order.length) return undefined
    estate.sessions.delete(pid)
    const after = order.slice(position + 1 - first).map(([index, number]) => {
      return { server: received[index]?.[0] ?? '', number }
    })
    return this.#aged({ session, had: hadBefore(received, after), uptimeMs }, until)
  }

  /** What the other servers need to restore the sessions of this one when it has closed. */
  leave(): Estate[] {
    const sessions = [...this.#sessions.values()].map(({ session }) => session)
    if (sessions.length === 0) return []
    const names = [...this.#received.keys()]
    const indexes = new Map(names.map((name, index) => [name, index]))
    const first = Math.max(this.#first, this.#end - ORDER_MAX)
    const whole: Estate = {
      server: this.#server,
      heard: names.map((name) => [name, this.#received.get(name)?.last ?? 0]),
      order: this.#from(first).map(({ server, number }) => [indexes.get(server) ?? -1, number]),
      first,
      uptimeMs: performance.now() - this.#startedAt,
      sessions: sessions.splice(0, SESSIONS_EACH),
    }
    const parts = [whole]
    while (sessions.length > 0) {
      parts.push({ ...whole, heard: [], order: [], sessions: sessions.splice(0, SESSIONS_EACH) })
    }
    return parts
  }

  /** Keeps a part of what another server left when it closed. */
  inherit({ sessions, ...rest }: Estate): void {
    const { server } = rest
    if (!this.#estates.has(server)) this.#remember(this.#estates, server, { ...rest, sessions: new Map() })
    for (const session of sessions) this.#estates.get(server)?.sessions.set(session.pid, session)
  }

  /** The session with what its client missed; undefined if some of that is not here. */
  restore({ session, had, uptimeMs = Number.POSITIVE_INFINITY, missedMs = [] }: Broken): Session | undefined {
    const now = performance.now()
    // A packet from after this server's start is still on its way; an earlier one never arrives.
    if (missedMs.some(([server, ageMs]) => !this.#received.has(server) && now - ageMs < this.#startedAt))
      return undefined
    const numbers = new Map([...this.#numbersAt(now - uptimeMs), ...had])
    for (const [server, { last, since }] of this.#received) {
      const number = numbers.get(server) ?? 0
      if (number < last && number + 1 < since) return undefined
    }
    const missedPackets = this.#from(this.#first)
      .filter(({ server, number }) => number > (numbers.get(server) ?? 0))
      .filter((packet) => isFor(session, packet))
      .map(({ data }) => data)
      .filter((data) => !this.#discarded.has(data))
    return { ...session, missedPackets }
  }

  /** By server: the number of its last packet that arrived here before `time`, as far as it is still known. */
  #numbersAt(time: number): Map<string, number> {
    const numbers = new Map<string, number>()
    for (const { server, number, at } of this.#from(this.#first)) {
      if (at >= time) break
      numbers.set(server, number)
    }
    for (const [server, { last, at }] of this.#received) if (at < time) numbers.set(server, last)
    return numbers
  }

  get #end(): number {
    return this.#begin + this.#packets.length
  }

  /** The packets from this position on, which is `#first` or later. */
  #from(position: number): RetainedPacket[] {
    return this.#packets.slice(position - this.#begin) as RetainedPacket[]
  }

  #prune(now: number): void {
    for (; this.#first < this.#end; this.#first++) {
      const at = this.#first - this.#begin
      const { server, number, at: retainedAt, bytes } = this.#packets[at] as RetainedPacket
      const isFull = this.#end - this.#first > RETAINED_MAX || this.bytes > this.#bytesMax
      if (retainedAt + this.#keepMs > now && !isFull) break
      this.#packets[at] = undefined
      this.bytes -= bytes
      const received = this.#received.get(server)
      if (received !== undefined) received.since = Math.max(received.since, number + 1)
    }
    const old = this.#first - this.#begin
    if (old < 1_000 || old * 2 < this.#packets.length) return
    this.#packets = this.#packets.slice(old)
    this.#begin = this.#first
  }
}

function isFor({ rooms: joined }: Broken['session'], { rooms, except }: Audience): boolean {
  const isIn = (room: string): boolean => joined.includes(room)
  return (rooms.length === 0 || rooms.some(isIn)) && !except.some(isIn)
}

/** About how many bytes the content of a packet takes. */
function bytesOf(value: unknown): number {
  if (typeof value === 'string') return Buffer.byteLength(value)
  if (typeof value !== 'object' || value === null) return 8
  if (ArrayBuffer.isView(value) || value instanceof ArrayBuffer) return value.byteLength
  let bytes = 0
  for (const key in value) bytes += key.length + 8 + bytesOf((value as Record<string, unknown>)[key])
  return bytes
}

/** By server: the number of its last packet before the packets in `after`. */
function hadBefore(
  received: Broken['had'],
  after: readonly { server: string; number: number }[],
): Broken['had'] {
  const had = new Map(received)
  for (const { server, number } of after.toReversed()) had.set(server, number - 1)
  return [...had]
}

/** Reads what a client sends to recover: its session id, and the offset of the last packet that it had. Undefined if they are malformed. */
export function wantedOf(pid: string, offset: string): Wanted | undefined {
  if (pid.length > ID_MAX || offset.length > ID_MAX) return undefined
  const [, server, position] = /^([0-9a-f]+) (\d+)$/.exec(offset) ?? []
  return server === undefined ? undefined : { server, pid, position: Number(position) }
}
