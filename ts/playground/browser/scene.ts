// What the stage shows at one moment of a recording.
import {
  type Flight,
  hasRounds,
  type Role,
  type Spread,
  type Walk,
  type WalkPacket,
  type Way,
} from '../model.ts'
import { stepMsOf, WALK_STEP_MS } from '../playback.ts'
import { count, duration } from './format.ts'
import type { Player } from './player.ts'

/** What a member has of the recorded write. */
export interface Holding {
  /** The sender of its first copy. */
  from: string | null
  way: Way | null
  isHot: boolean
}

export interface Scene {
  atMs: number
  /** The packets that have been sent so far, in order. */
  flights: readonly Flight[]
  /** How long a packet stays visible after it has arrived. */
  lingerMs: number
  holdings: ReadonlyMap<string, Holding>
  /** Whether the recording has been played to its end, so that the members show their present state. */
  isPresent: boolean
  /** Whether gossip has stopped, although members lack the write. */
  hasMissed: boolean
  captions: ReadonlyMap<string, string>
  narration: string
}

export const EMPTY_SCENE: Scene = {
  atMs: 0,
  flights: [],
  lingerMs: 0,
  holdings: new Map(),
  isPresent: true,
  hasMissed: false,
  captions: new Map(),
  narration: 'Write a key to record its messages.',
}

function holdingsAt({ receipts }: Spread, atMs: number): Map<string, Holding> {
  const holdings = new Map<string, Holding>()
  for (const { member, from, way, atMs: receivedMs, coldMs } of receipts) {
    if (receivedMs <= atMs) holdings.set(member, { from, way, isHot: coldMs === null || atMs < coldMs })
  }
  return holdings
}

function describeMoment(spread: Spread, { shownMs, step, isAtEnd }: Player, isEverywhere: boolean): string {
  if (step === undefined) return 'Start'
  if (isAtEnd && isEverywhere) return 'End'
  return hasRounds(spread.settings) ? `Round ${step.number}` : `After ${duration(shownMs)}`
}

function describeReach(spread: Spread, reached: number, hot: number, hasMissed: boolean): string {
  const reach = `${reached} of ${count(spread.members, 'member')} ${reached === 1 ? 'has' : 'have'} the write`
  const repairDelay = duration(spread.settings.settleMs)
  if (hasMissed)
    return `${reach}, and the rumor is cold. Anti-entropy takes over once it is ${repairDelay} old`
  return hot > 0 ? `${reach}, ${hot} hot` : reach
}

export function spreadScene(spread: Spread, player: Player): Scene {
  const atMs = player.shownMs
  const holdings = holdingsAt(spread, atMs)
  const flights = spread.flights.filter(({ sentMs }) => sentMs <= atMs)
  const hot = [...holdings.values()].filter(({ isHot }) => isHot).length
  const lacking = spread.members - holdings.size
  const isGossiping = hot > 0 || flights.some(({ role, dueMs }) => role === 'pushed' && dueMs > atMs)
  const hasMissed = hasRounds(spread.settings) && !isGossiping && lacking > 0
  const moment = describeMoment(spread, player, lacking === 0)
  return {
    atMs,
    flights,
    lingerMs: stepMsOf(spread),
    holdings,
    isPresent: player.isAtEnd,
    hasMissed,
    captions: new Map([[spread.writer, 'writer']]),
    narration: `${moment}: ${describeReach(spread, holdings.size, hot, hasMissed)}.`,
  }
}

function roleOf({ records, requested, offered }: WalkPacket): Role {
  if (records > 0) return 'repaired'
  if (offered > 0) return 'summary'
  return requested > 0 ? 'request' : 'compare'
}

export function walkScene({ requester, responder, packets }: Walk, player: Player): Scene {
  const { shownMs: atMs, position } = player
  const flights = packets.slice(0, position).map((packet, at): Flight => {
    // The packet rests at its receiver for the second half of its step.
    const sentMs = at * WALK_STEP_MS
    return { ...packet, role: roleOf(packet), sentMs, dueMs: sentMs + WALK_STEP_MS / 2 }
  })
  const packet = packets[position - 1]
  const captions = new Map<string, string>().set(requester, 'requester').set(responder, 'responder')
  const narration =
    packet === undefined
      ? `Start: the roots of ${requester} and ${responder} differ.`
      : `Datagram ${position} of ${packets.length}: from ${packet.from} to ${packet.to}.`
  return { ...EMPTY_SCENE, atMs, flights, lingerMs: WALK_STEP_MS, isPresent: false, captions, narration }
}
