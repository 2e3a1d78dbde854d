/**
 * Describes sessions for servers of release db5e3373. Such a server replays by the client's current rooms, and
 * does not notice that it lacks the packets of a sender that it has never heard from.
 */

import { performance } from '../../../common/timers.js'
import { createHandover } from './handover.js'
import { isAddressedTo, type LoggedPacket, type PacketLog, type Replay } from './packet-log.js'
import {
  type ClientSession,
  type DisconnectedSession,
  parseResumeRequest,
  type SavedSession,
  type SavedTrail,
  type SessionHandover,
} from './wire.js'

/** Returns a description from which a legacy server builds the same replay, or undefined if there is none. */
export function describeForLegacy(
  log: PacketLog,
  { session }: DisconnectedSession,
  { packets, covered }: Replay,
): DisconnectedSession | undefined {
  if (!packets.every((packet) => isAddressedTo(session, packet))) return undefined
  const had = new Map(covered)
  const missedMs = new Map<string, number>()
  for (const { server, number, at } of packets.toReversed()) {
    had.set(server, number - 1)
    missedMs.set(server, performance.now() - at)
  }
  return { session, uptimeMs: performance.now() - log.startedAt, had: [...had], missedMs: [...missedMs] }
}

/**
 * Builds a handover without the sessions and offsets that a legacy server would restore wrongly. `startedAt`
 * is when the newest legacy server started.
 */
export function createLegacyHandover(
  log: PacketLog,
  all: SavedSession[],
  startedAt: number,
): SessionHandover {
  const isUnheard = ({ server }: LoggedPacket): boolean => log.lastSentAt(server) < startedAt
  const unheard: LoggedPacket[] = []
  let from = 0
  for (let position = log.first; position < log.end; position++) {
    const packet = log.entryAt(position) as LoggedPacket
    // A legacy server expects only delivered packets, each sender's in order.
    if (packet.previous !== packet.number - 1) from = position
    else if (isUnheard(packet)) unheard.push(packet)
  }
  const sessions = all.flatMap(({ trail, version: _, isUnconfirmed: __, ...session }) => {
    if (trail === undefined || trail.ahead.length > 0) return []
    // An offset of this server proves that the client has its first packet. It may lack any later one.
    const doubtful = trail.positions
      .slice(trail.start?.startsWith(log.server) ? 0 : 1)
      .flatMap((position) => log.entryAt(position) ?? [])
    const last = doubtful.at(-1)
    if (doubtful.some((packet) => !isAddressedTo(session, packet))) return []
    if (last !== undefined && trail.positions.some((position) => position > last.position)) return []
    if (hasJoinedAfterPacket(log, session, trail)) return []
    const missed = unheard.findLast((packet) => packet.position < trail.end || isAddressedTo(session, packet))
    if (missed !== undefined && missed.position >= trail.end) return []
    from = Math.max(from, doubtful.findLast(isUnheard)?.position ?? 0)
    return [session]
  })
  return {
    ...createHandover(log, sessions, from),
    uptimeMs: performance.now() - log.startedAt,
    isForLegacy: true,
  }
}

/** Whether the client has joined a room that was sent a packet between the client's last one and the join. */
function hasJoinedAfterPacket(
  log: PacketLog,
  session: ClientSession,
  { start = '', positions, stableFrom }: SavedTrail,
): boolean {
  const resumed = parseResumeRequest(session.pid, start)
  const last = positions.at(-1) ?? (resumed?.server === log.server ? resumed.position : -1)
  for (let position = Math.max(last + 1, log.first); position < stableFrom; position++) {
    if (isAddressedTo(session, log.entryAt(position) as LoggedPacket)) return true
  }
  return false
}
