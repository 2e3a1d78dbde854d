import { getOrMake } from '../common/maps.js'
import type { Fleet, Node } from './fleet.js'
import type { Heartbeats, Rise } from './model.js'
import type { PacketEvent } from './wiretap.js'

/** Maximum intervals that are kept for each member. */
const INTERVALS_MAX = 600
const RISES_MAX = 3
const RISE_POINTS_MAX = 400
/** A rise gets a new point when phi has grown by this much. */
const RISE_PHI_STEP = 0.05
/** Keeps each point finite, because JSON has no infinity. */
const RISE_PHI_MAX = 999
/** An acknowledgement of an older heartbeat than this is taken to answer a one-off heartbeat. */
const UNACKNOWLEDGED_MAX = 32

const pair = (from: string, to: string): string => `${from} ${to}`
const toHundredths = (value: number): number => Math.round(100 * value) / 100

/** The phi that `observer` measures for a silenced member; null once it no longer measures one. */
function measuredPhi(fleet: Fleet, observer: Node, member: string): number | null {
  if (!fleet.connected.includes(observer) || fleet.node(member).condition !== 'silenced') return null
  // For a suspect, `phi` returns what other members reported, not a measurement.
  if (observer.cluster.member(member)?.liveness !== 'alive') return null
  return observer.cluster.phi(member)
}

/** Measures the intervals at which heartbeats arrive, and how phi rises once they have stopped. */
export class HeartbeatTracker {
  readonly #threshold: number
  readonly #lastSeq = new Map<string, number>()
  readonly #lastArrival = new Map<string, number>()
  readonly #intervals = new Map<string, Heartbeats['intervals']>()
  readonly #rises: Rise[] = []
  #rising: { rise: Rise; observer: Node } | undefined

  constructor(threshold: number) {
    this.#threshold = threshold
  }

  /** Whether the phi of a silenced member is still being followed. */
  get isRising(): boolean {
    return this.#rising !== undefined
  }

  /** The heartbeats of a member since the time `from`. */
  view(member: string, from: number): Heartbeats {
    const intervals = (this.#intervals.get(member) ?? []).filter(([at]) => at >= from)
    return { intervals, rises: this.#rises.filter(({ points }) => points.length > 1) }
  }

  /** One member of a pair sends the heartbeats, and the acknowledgements serve as those of the other. */
  observe({ type, at, packet }: PacketEvent): void {
    const { from, to, messages, isLost } = packet
    const { kind, heartbeat } = messages.find((message) => message.heartbeat !== undefined) ?? {}
    if (type !== 'due' || isLost || heartbeat === undefined) return
    if (kind === 'heartbeat') {
      this.#lastSeq.set(pair(from, to), heartbeat)
    } else {
      const latest = this.#lastSeq.get(pair(to, from))
      if (latest === undefined || Math.abs(latest - heartbeat) > UNACKNOWLEDGED_MAX) return
    }
    const previous = this.#lastArrival.get(pair(from, to))
    this.#lastArrival.set(pair(from, to), at)
    if (previous === undefined) return
    const intervals = getOrMake(this.#intervals, from, () => [])
    intervals.push([Math.round(at), Math.round(at - previous)])
    if (intervals.length > INTERVALS_MAX) intervals.shift()
  }

  /** Starts following the phi that one peer has for a member that was just silenced. */
  beginRise(fleet: Fleet, member: string, jitterMs: number): void {
    const observer = fleet.connected.find(({ name, cluster }) => {
      return this.#lastArrival.has(pair(member, name)) && cluster.phi(member) !== null
    })
    if (observer === undefined) return
    const rise: Rise = { member, jitterMs, points: [] }
    this.#rises.push(rise)
    if (this.#rises.length > RISES_MAX) this.#rises.shift()
    this.#rising = { rise, observer }
  }

  /** Adds a point to the rise that is being followed, or stops following it. */
  sample(fleet: Fleet, at: number): void {
    if (this.#rising === undefined) return
    const { rise, observer } = this.#rising
    const { member, points } = rise
    const phi = measuredPhi(fleet, observer, member)
    const lastPhi = points.at(-1)?.[1] ?? Number.NEGATIVE_INFINITY
    if (phi === null || lastPhi > this.#threshold || points.length >= RISE_POINTS_MAX) {
      this.#rising = undefined
    } else if (phi >= lastPhi + RISE_PHI_STEP) {
      const silentMs = at - (this.#lastArrival.get(pair(member, observer.name)) ?? at)
      points.push([Math.round(silentMs), toHundredths(Math.min(RISE_PHI_MAX, phi))])
    }
  }
}
