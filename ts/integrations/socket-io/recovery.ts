import type { Session } from 'socket.io-adapter'
import { BoundedMap } from '../../common/bounded.js'
import type { LimitReached } from '../../common/reached-limits.js'
import { after, performance, type Timer } from '../../common/timers.js'

/** Maximum number of retained packets and sessions; the oldest are evicted first. */
const RETAINED_MAX = 100_000
/** How often expired packets and sessions are removed. */
const SWEEP_INTERVAL_MS = 5_000
/** Memory overhead per retained packet, in bytes. */
const PACKET_OVERHEAD_BYTES = 300
/** Maximum number of servers whose last packet number is tracked. */
const TRACKED_SERVERS_MAX = 10_000
/** Maximum length of a session ID or offset accepted from a client. Valid ones are shorter. */
const ID_LENGTH_MAX = 64

/** Maximum number of closed servers whose sessions are retained. */
const HANDOVERS_MAX = 100
/** Maximum number of recent packets whose delivery order a closing server sends to the other servers. */
const HANDOVER_PACKETS_MAX = 20_000
/** Maximum number of client sessions in one message from a closing server. */
const SESSIONS_PER_MESSAGE = 100

/** The session of a disconnected client, and which packets the client had received. */
export interface DisconnectedSession {
  session: Omit<Session, 'missedPackets'>
  /** By sending server: the packet number up to which the client received everything addressed to it. */
  had: [server: string, number: number][]
  /**
   * The uptime of the server that the client was connected to. For a sending server that is not in `had`,
   * packets older than this predate the client's connection, and are not replayed.
   */
  uptimeMs: number
  /**
   * By sending server: the age of the oldest packet that the client missed. Absent if the session was handed
   * over by a closing server.
   */
  missedMs?: [server: string, ageMs: number][] | undefined
}

/**
 * One message of the handover that a closing server broadcasts, so that other servers can restore its
 * sessions.
 */
export interface SessionHandover {
  server: string
  /** The number of the last packet received from each server. */
  heard: [server: string, number: number][]
  /**
   * The recent packets in the order of their delivery. Each is its sender's index in `heard`, and its number.
   */
  order: [index: number, number: number][]
  /** The position of `order[0]` among all the packets that the closing server has delivered. */
  first: number
  sessions: DisconnectedSession['session'][]
  /** The uptime of the closing server. */
  uptimeMs: number
}

interface ReceivedHandover extends Omit<SessionHandover, 'sessions'> {
  sessions: Map<string, DisconnectedSession['session']>
}

/** A client's request to resume its session. */
export interface ResumeRequest {
  /** The ID of the server that issued the client's recovery offset. */
  server: string
  pid: string
  /** The position of the client's last packet in that server's delivery order. */
  position: number
}

/** The recipients of a packet. */
interface PacketRecipients {
  rooms: string[]
  except: string[]
}

interface RetainedPacket extends PacketRecipients {
  server: string
  number: number
  /** The packet's content as clients receive it, with the offset as its last element. */
  data: unknown[]
  at: number
  bytes: number
}

/**
 * One server's state for Socket.IO's connection state recovery.
 *
 * Each server numbers the packets that it sends, and retains the recent packets of all servers. A session
 * records the last packet number that its client got from each server. Any server can therefore work out
 * which packets the client missed, even though packets arrive at each server in a different order.
 */
export class Recovery {
  /** Called when a packet or session is dropped before it has expired. */
  limitReached: LimitReached = () => {}
  readonly #server: string
  readonly #keepMs: number
  readonly #bytesMax: number
  readonly #startedAt = performance.now()
  /**
   * The packets kept for replay, in local delivery order. The slots of evicted packets at the start are
   * empty.
   */
  #packets: (RetainedPacket | undefined)[] = []
  /** Total size of the retained packets. */
  bytes = 0
  #sweepTimer: Timer | undefined
  /** The position of `#packets[0]` among all the packets that this server has delivered. */
  #basePosition = 0
  /** The position of the oldest packet that has not been evicted. */
  #oldestPosition = 0
  /**
   * By sending server: the number (`last`) and arrival time (`at`) of its latest packet. All its packets
   * numbered from `since` to `last` are retained here.
   */
  readonly #receivedByServer = new BoundedMap<string, { last: number; at: number; since: number }>(
    TRACKED_SERVERS_MAX,
  )
  readonly #handovers = new BoundedMap<string, ReceivedHandover & { until: number }>(HANDOVERS_MAX)
  readonly #sessions = this.#createSessionTable<{ session: DisconnectedSession['session'] }>()
  /**
   * The resume requests of clients that came from another server, by session ID. A client that disconnects
   * again before it receives a packet here repeats the same request.
   */
  readonly #arrivedSessions = this.#createSessionTable<{
    request: ResumeRequest
    disconnected: DisconnectedSession
  }>()
  /** The member that took each of this server's sessions, by session ID. */
  readonly #departedSessions = this.#createSessionTable<{ to: string }>()
  readonly #tables = [this.#sessions, this.#arrivedSessions, this.#departedSessions, this.#handovers]
  /** The content of packets that Socket.IO could not encode. */
  readonly #discarded = new WeakSet<unknown[]>()

  /** Retains packets and sessions for `keepMs`, with at most `bytesMax` of packets. */
  constructor(server: string, keepMs: number, bytesMax: number = 16_000_000) {
    this.#server = server
    this.#keepMs = keepMs
    this.#bytesMax = bytesMax
  }

  #createSessionTable<T>(): BoundedMap<string, T & { until: number }> {
    return new BoundedMap(RETAINED_MAX, {
      evicted: ({ until }) => {
        if (until > performance.now()) this.limitReached('recoverable Socket.IO sessions', RETAINED_MAX)
      },
    })
  }

  /** Drops all packets and sessions, and stops the sweep timer. */
  close(): void {
    this.#sweepTimer?.cancel()
    this.#sweepTimer = undefined
    this.#packets = []
    this.bytes = 0
    for (const table of this.#tables) table.clear()
  }

  /** Removes expired packets and sessions, so that an idle server frees their memory too. */
  #sweep(): void {
    const now = performance.now()
    this.#evictOldPackets(now)
    for (const table of this.#tables) table.deleteWhile(({ until }) => until <= now)
    this.#sweepTimer = undefined
    if (this.#oldestPosition < this.#endPosition || this.#tables.some(({ size }) => size > 0))
      this.#scheduleSweep()
  }

  #scheduleSweep(): void {
    this.#sweepTimer ??= after(SWEEP_INTERVAL_MS, () => this.#sweep()).unref()
  }

  /** The sequence number for the next packet that this server sends. */
  get next(): number {
    return (this.#receivedByServer.get(this.#server)?.last ?? 0) + 1
  }

  /** Retains a packet that is about to be delivered. Returns the offset from which a client can resume. */
  retain(server: string, number: number, data: unknown[], { rooms, except }: PacketRecipients): string {
    const received = this.#receivedByServer.get(server)
    const since = received?.last === number - 1 ? received.since : number
    const now = performance.now()
    this.#receivedByServer.set(server, { last: number, at: now, since })
    const bytes = PACKET_OVERHEAD_BYTES + bytesOf(data)
    this.#packets.push({ server, number, data, rooms, except, at: now, bytes })
    this.bytes += bytes
    this.#evictOldPackets(now)
    this.#scheduleSweep()
    return this.offset
  }

  /**
   * The recovery offset of the latest packet: this server's ID, and the packet's position in its delivery
   * order.
   */
  get offset(): string {
    return `${this.#server} ${this.#endPosition - 1}`
  }

  /**
   * Excludes a packet from future replays. Call it if Socket.IO cannot encode the packet, because replaying
   * it would throw.
   */
  discard(data: unknown[]): void {
    this.#discarded.add(data)
  }

  /** Retains the session of a client that has disconnected from this server. */
  persist(session: DisconnectedSession['session']): void {
    this.#storeWithExpiry(this.#sessions, session.pid, { session })
  }

  /** Records a session that came from another server, with its client's resume request. */
  recordArrival(request: ResumeRequest, disconnected: DisconnectedSession): void {
    this.#storeWithExpiry(this.#arrivedSessions, request.pid, { request, disconnected })
  }

  /** Records that the member `to` has taken one of this server's sessions. */
  recordDeparture(pid: string, to: string): void {
    this.#storeWithExpiry(this.#departedSessions, pid, { to })
  }

  /** Returns the member that last took one of this server's sessions. */
  lastTakerOf(pid: string): string | undefined {
    const found = this.#departedSessions.get(pid)
    return found !== undefined && found.until > performance.now() ? found.to : undefined
  }

  #storeWithExpiry<T>(table: BoundedMap<string, T & { until: number }>, key: string, what: T): void {
    const now = performance.now()
    table.set(key, { ...what, until: now + this.#keepMs })
    table.deleteWhile(({ until }) => until <= now)
    this.#scheduleSweep()
  }

  /**
   * Whether a reconnecting client's old connection may be on this server. That is possible if its recovery
   * offset names this server, or if it resumed its session here earlier.
   */
  mayHave({ server, pid }: ResumeRequest): boolean {
    return server === this.#server || this.#arrivedSessions.has(pid)
  }

  /**
   * Removes and returns a reconnecting client's session, whether this server saved it or a closing server
   * handed it over. Returns undefined if the session is not here, or if the client's recovery offset is too
   * old.
   */
  take(request: ResumeRequest): DisconnectedSession | undefined {
    const { server, pid, position } = request
    if (!Number.isInteger(position)) return undefined
    if (server !== this.#server) return this.#takeResumed(request) ?? this.#takeFromHandover(request)
    const found = this.#sessions.get(pid)
    if (found === undefined || found.until < performance.now()) return undefined
    if (position < this.#oldestPosition || position >= this.#endPosition) return undefined
    this.#sessions.delete(pid)
    const after = this.#packetsFrom(position + 1)
    const received = [...this.#receivedByServer].map(([name, { last }]): [string, number] => [name, last])
    const { session } = found
    const now = performance.now()
    const missed = new Map<string, number>()
    for (const packet of after) {
      if (!missed.has(packet.server) && isAddressedTo(session, packet))
        missed.set(packet.server, now - packet.at)
    }
    return {
      session,
      had: packetNumbersBefore(received, after),
      uptimeMs: now - this.#startedAt,
      missedMs: [...missed],
    }
  }

  /**
   * Returns a copy of a stored session in which `uptimeMs` and `missedMs` include the time since it was
   * stored. `until` is when the stored session expires.
   */
  #withElapsedTime({ uptimeMs, missedMs, ...rest }: DisconnectedSession, until: number): DisconnectedSession {
    const ms = performance.now() - (until - this.#keepMs)
    return {
      ...rest,
      uptimeMs: uptimeMs + ms,
      missedMs: missedMs?.map(([server, ageMs]) => [server, ageMs + ms]),
    }
  }

  /**
   * Removes and returns the session of a client that moved to this server, and disconnected again before it
   * received a packet. Such a client still sends the recovery offset from its previous server.
   */
  #takeResumed({ server, pid, position }: ResumeRequest): DisconnectedSession | undefined {
    const [arrival, found] = [this.#arrivedSessions.get(pid), this.#sessions.get(pid)]
    const now = performance.now()
    if (arrival === undefined || arrival.until < now || found === undefined || found.until < now)
      return undefined
    if (arrival.request.server !== server || arrival.request.position !== position) return undefined
    this.#arrivedSessions.delete(pid)
    this.#sessions.delete(pid)
    return this.#withElapsedTime({ ...arrival.disconnected, session: found.session }, arrival.until)
  }

  #takeFromHandover({ server, pid, position }: ResumeRequest): DisconnectedSession | undefined {
    const handover = this.#handovers.get(server)
    const session = handover?.sessions.get(pid)
    if (handover === undefined || session === undefined || handover.until < performance.now())
      return undefined
    const { heard: received, order, first, uptimeMs, until } = handover
    if (position < first || position >= first + order.length) return undefined
    handover.sessions.delete(pid)
    const after = order.slice(position + 1 - first).map(([index, number]) => {
      return { server: received[index]?.[0] ?? '', number }
    })
    return this.#withElapsedTime({ session, had: packetNumbersBefore(received, after), uptimeMs }, until)
  }

  /** Builds the handover messages that let other servers restore this server's sessions after it closes. */
  createHandover(): SessionHandover[] {
    const sessions = [...this.#sessions.values()].map(({ session }) => session)
    if (sessions.length === 0) return []
    const names = [...this.#receivedByServer.keys()]
    const indexes = new Map(names.map((name, index) => [name, index]))
    const first = Math.max(this.#oldestPosition, this.#endPosition - HANDOVER_PACKETS_MAX)
    const handover: SessionHandover = {
      server: this.#server,
      heard: names.map((name) => [name, this.#receivedByServer.get(name)?.last ?? 0]),
      order: this.#packetsFrom(first).map(({ server, number }) => [indexes.get(server) ?? -1, number]),
      first,
      uptimeMs: performance.now() - this.#startedAt,
      sessions: sessions.splice(0, SESSIONS_PER_MESSAGE),
    }
    const parts = [handover]
    while (sessions.length > 0) {
      parts.push({ ...handover, heard: [], order: [], sessions: sessions.splice(0, SESSIONS_PER_MESSAGE) })
    }
    return parts
  }

  /** Stores one handover message from a closing server. */
  acceptHandover({ sessions, ...rest }: SessionHandover): void {
    const { server } = rest
    if (!this.#handovers.has(server)) {
      this.#handovers.deleteWhile(({ until }) => until <= performance.now())
      if (this.#handovers.size >= HANDOVERS_MAX) this.limitReached('closed Socket.IO servers', HANDOVERS_MAX)
      // The closing server cannot report this for long.
      if (rest.order.length >= HANDOVER_PACKETS_MAX)
        this.limitReached('packets in a Socket.IO handover', HANDOVER_PACKETS_MAX)
      this.#storeWithExpiry(this.#handovers, server, { ...rest, sessions: new Map() })
    }
    for (const session of sessions) this.#handovers.get(server)?.sessions.set(session.pid, session)
  }

  /**
   * Returns a session with the packets that its client missed, or undefined if some of them are not retained
   * here.
   */
  restore({ session, had, uptimeMs, missedMs = [] }: DisconnectedSession): Session | undefined {
    const now = performance.now()
    // Give up if the client missed a packet that was sent before this server started, from a sender that this
    // server has never heard from. That packet will never arrive, whereas a later one is still in flight.
    if (
      missedMs.some(([server, ageMs]) => !this.#receivedByServer.has(server) && now - ageMs < this.#startedAt)
    )
      return undefined
    const numbers = new Map([...this.#packetNumbersAt(now - uptimeMs), ...had])
    for (const [server, { last, since }] of this.#receivedByServer) {
      const number = numbers.get(server) ?? 0
      if (number < last && number + 1 < since) return undefined
    }
    const missedPackets = this.#packetsFrom(this.#oldestPosition)
      .filter(({ server, number }) => number > (numbers.get(server) ?? 0))
      .filter((packet) => isAddressedTo(session, packet))
      .map(({ data }) => data)
      .filter((data) => !this.#discarded.has(data))
    return { ...session, missedPackets }
  }

  /**
   * Returns, by sending server, the number of the last packet that arrived before `time`. Servers for which
   * that number is no longer known are omitted.
   */
  #packetNumbersAt(time: number): Map<string, number> {
    const numbers = new Map<string, number>()
    for (const { server, number, at } of this.#packetsFrom(this.#oldestPosition)) {
      if (at >= time) break
      numbers.set(server, number)
    }
    for (const [server, { last, at }] of this.#receivedByServer) if (at < time) numbers.set(server, last)
    return numbers
  }

  get #endPosition(): number {
    return this.#basePosition + this.#packets.length
  }

  /** Returns the packets from `position` onward, which must be at least `#oldestPosition`. */
  #packetsFrom(position: number): RetainedPacket[] {
    return this.#packets.slice(position - this.#basePosition) as RetainedPacket[]
  }

  #evictOldPackets(now: number): void {
    for (; this.#oldestPosition < this.#endPosition; this.#oldestPosition++) {
      const at = this.#oldestPosition - this.#basePosition
      const { server, number, at: retainedAt, bytes } = this.#packets[at] as RetainedPacket
      if (retainedAt + this.#keepMs > now) {
        if (this.bytes > this.#bytesMax)
          this.limitReached('bytes of recoverable Socket.IO packets', this.#bytesMax)
        else if (this.#endPosition - this.#oldestPosition > RETAINED_MAX)
          this.limitReached('recoverable Socket.IO packets', RETAINED_MAX)
        else break
      }
      this.#packets[at] = undefined
      this.bytes -= bytes
      const received = this.#receivedByServer.get(server)
      if (received !== undefined) received.since = Math.max(received.since, number + 1)
    }
    const old = this.#oldestPosition - this.#basePosition
    if (old < 1_000 || old * 2 < this.#packets.length) return
    this.#packets = this.#packets.slice(old)
    this.#basePosition = this.#oldestPosition
  }
}

function isAddressedTo(
  { rooms: joined }: DisconnectedSession['session'],
  { rooms, except }: PacketRecipients,
): boolean {
  const isIn = (room: string): boolean => joined.includes(room)
  return (rooms.length === 0 || rooms.some(isIn)) && !except.some(isIn)
}

/** Estimates the size of a packet's content, in bytes. */
function bytesOf(value: unknown): number {
  if (typeof value === 'string') return Buffer.byteLength(value)
  if (typeof value !== 'object' || value === null) return 8
  if (ArrayBuffer.isView(value) || value instanceof ArrayBuffer) return value.byteLength
  let bytes = 0
  for (const key in value) bytes += key.length + 8 + bytesOf((value as Record<string, unknown>)[key])
  return bytes
}

/**
 * Computes the last packet number that a client got from each server. `received` has the latest numbers, and
 * `after` lists the packets that were delivered after the client's last packet.
 */
function packetNumbersBefore(
  received: DisconnectedSession['had'],
  after: readonly { server: string; number: number }[],
): DisconnectedSession['had'] {
  const had = new Map(received)
  for (const { server, number } of after.toReversed()) had.set(server, number - 1)
  return [...had]
}

/**
 * Parses the session ID and offset that a client sends to resume. Returns undefined if they are malformed.
 */
export function parseResumeRequest(pid: string, offset: string): ResumeRequest | undefined {
  if (pid.length > ID_LENGTH_MAX || offset.length > ID_LENGTH_MAX) return undefined
  const [, server, position] = /^([0-9a-f]+) (\d+)$/.exec(offset) ?? []
  return server === undefined ? undefined : { server, pid, position: Number(position) }
}
