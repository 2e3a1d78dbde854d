// If a client's offset is in its trail, the client lacks exactly the later entries and what was sent after
// its disconnect. If it has lost more packets, its rooms show which ones it was sent. They do not show its
// replay, or the packets before its last room change, so the trail keeps those separately. Recovery fails if
// the client has lost more than the trail keeps.

import { performance } from '../../../common/timers.ts'
import type { DeliveryOrder, LogEntry, PacketLog } from './packet-log.ts'
import {
  type DisconnectedSession,
  offsetOf,
  type PacketNumbers,
  type ResumeRequest,
  type SavedSession,
  type SavedTrail,
  type TrailSection,
} from './wire.ts'

/** A trail remembers at least 16 lost packets, and the client's offset before them. It is trimmed at twice this length. */
const TRAIL_LENGTH = 17
/** Maximum length of a replay that a trail remembers after it was trimmed. */
const EARLIER_POSITIONS_MAX = 4_096
/** The same maximum in a handover, which sends the trails of all clients to all servers. */
const HANDOVER_EARLIER_POSITIONS_MAX = 256
/** Maximum number of recent packets whose delivery order a closing server sends to the other servers. */
export const HANDOVER_PACKETS_MAX = 20_000

/**
 * The last packets written to one connection. They show that a client with an old offset has missed nothing
 * in between, even if the log no longer reaches back that far.
 */
export class Trail {
  /** By sender: the last packet that a recovered client has, if its broadcast had not arrived here. */
  readonly ahead: ReadonlyMap<string, number> | undefined
  readonly #log: PacketLog
  /** The position of the first packet after the replay. */
  readonly #connectedAt: number
  readonly #isRecovered: boolean
  readonly #createdAt = performance.now()
  #positions: number[]
  #start: string | undefined
  #stableFrom = 0
  #stableOffset: string | undefined
  #earlier: TrailSection | undefined

  /** `start` is the offset with which the client connected, and `replayed` has the packets that it missed. */
  constructor(log: PacketLog, start?: string, replayed?: number[], ahead?: ReadonlyMap<string, number>) {
    this.#log = log
    this.#connectedAt = log.end
    this.#start = start
    this.#isRecovered = replayed !== undefined
    this.#positions = replayed ?? []
    this.ahead = ahead
    this.recordRoomChange()
  }

  get isEmpty(): boolean {
    return this.#positions.length === 0
  }

  recordRoomChange(): void {
    const last = this.#positions.at(-1)
    this.#earlier = undefined
    this.#stableFrom = this.#log.end
    this.#stableOffset = last === undefined ? this.#start : offsetOf(this.#log.server, last)
  }

  /** Records a packet, once even if the client is in several of its rooms. */
  add(position: number): void {
    const positions = this.#positions
    if (positions[positions.length - 1] === position) return
    positions.push(position)
    if (positions.length > 2 * TRAIL_LENGTH) this.#trim()
  }

  #trim(): void {
    const positions = this.#positions
    const count = positions.length - TRAIL_LENGTH
    // A long replay stays until some packets have followed it, because the client may lose all of it.
    if ((positions[count] as number) < this.#connectedAt) return
    // Remember where a long silence ended, for a client that loses the whole burst after it.
    for (let index = 0; index <= count; index++) {
      const before = index === 0 ? undefined : positions[index - 1]
      const next = positions[index] as number
      if (next < this.#stableFrom || (before === undefined && this.#start === undefined)) continue
      if (before !== undefined && before >= this.#log.first && 2 * (next - before) < HANDOVER_PACKETS_MAX)
        continue
      this.#earlier = undefined
      this.#stableFrom = next
      this.#stableOffset = before === undefined ? this.#start : offsetOf(this.#log.server, before)
    }
    this.#keepEarlier()
    this.#positions = positions.slice(count)
    this.#start = undefined
  }

  /** Keeps the packets before `#stableFrom` while the log has those after it. The client's rooms do not show them. */
  #keepEarlier(): void {
    if (this.#stableFrom < this.#log.first) this.#earlier = undefined
    else if (this.#earlier === undefined && (this.#positions[0] as number) < this.#stableFrom) {
      const positions = this.#positions.filter((position) => position < this.#stableFrom)
      if (positions.length <= EARLIER_POSITIONS_MAX) this.#earlier = { start: this.#start, positions }
    }
  }

  /** Call it when the client disconnects. */
  save(): SavedTrail {
    const isOld = performance.now() - this.#createdAt > this.#log.keepMs
    return {
      start: this.#start,
      positions: [...this.#positions],
      stableFrom: this.#stableFrom,
      stableOffset: this.#stableOffset,
      earlier: this.#earlier,
      end: this.#log.end,
      blindMs: this.#isRecovered || this.#log.knowsEarlierSenders ? undefined : this.#log.lookBackMs,
      // A sender that this server has not heard of for so long has closed, and its packets have expired.
      ahead: [...(this.ahead ?? [])].filter(([server]) => !isOld || this.#log.knows(server)),
    }
  }
}

/** Omits the part of a session's trail that is too long for a handover. */
export function trimForHandover(session: SavedSession): SavedSession {
  const { trail } = session
  if (trail.earlier === undefined || trail.earlier.positions.length <= HANDOVER_EARLIER_POSITIONS_MAX)
    return session
  return { ...session, trail: { ...trail, earlier: undefined } }
}

/** What a client lacks: the packets at the positions `lost`, and those for its rooms from position `from`. */
export interface ResumePoint {
  lost: number[]
  from: number
}

/** Finds a client's offset in the log of its last server. Returns undefined if it means nothing there. */
export function resumePointOf(
  order: DeliveryOrder,
  { trail }: SavedSession,
  { server, position }: ResumeRequest,
): ResumePoint | undefined {
  const isOwn = server === order.server && Number.isInteger(position)
  const offset = offsetOf(server, position)
  const pointIn = ({ start, positions }: TrailSection, from: number): ResumePoint | undefined => {
    const index = isOwn ? positions.indexOf(position) : -1
    return index >= 0 || offset === start ? { lost: positions.slice(index + 1), from } : undefined
  }
  const { stableFrom, end } = trail
  const point = pointIn(trail, end) ?? (trail.earlier && pointIn(trail.earlier, stableFrom))
  if (point !== undefined) return point
  if (offset === trail.stableOffset) return { lost: [], from: stableFrom }
  return isOwn && position >= stableFrom && position < end ? { lost: [], from: position + 1 } : undefined
}

/**
 * Translates a resume point into packet numbers, which all servers understand. Returns undefined if `order`
 * no longer reaches back that far.
 */
export function describeSession(
  order: DeliveryOrder,
  { trail, version, isUnconfirmed, wasRequested: _, ...session }: SavedSession,
  { lost: positions, from }: ResumePoint,
): DisconnectedSession | undefined {
  if (from < order.first || from > order.end) return undefined
  const lost: PacketNumbers = []
  for (const position of positions) {
    const entry = order.entryAt(position)
    if (entry === undefined) return undefined
    lost.push([entry.server, entry.number])
  }
  const had = new Map(order.heard())
  for (let position = from; position < order.end; position++) {
    const { server, previous } = order.entryAt(position) as LogEntry
    if (previous < (had.get(server) ?? 0)) had.set(server, previous)
  }
  for (const [server, number] of trail.ahead) had.set(server, Math.max(had.get(server) ?? 0, number))
  return {
    session,
    version,
    isUnconfirmed,
    lost,
    had: [...had],
    latest: [...order.latest(), ...trail.ahead],
    uptimeMs: performance.now() - order.heardSince - (trail.blindMs ?? 0),
  }
}
