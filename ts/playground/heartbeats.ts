import type { Fleet, Node } from './fleet.ts'
import type { Heartbeats, Rise } from './model.ts'
import type { PacketEvent } from './wiretap.ts'

/** Maximum intervals that are kept for each member. */
const INTERVALS_MAX = 600
const RISES_MAX = 3
/** A rise gets a new point when phi has grown by this much, so the threshold limits its points. */
const RISE_PHI_STEP = 0.05
/** Keeps each point finite, because JSON has no infinity. */
const RISE_PHI_MAX = 999
/** An acknowledgement of an older heartbeat than this is taken to answer a one-off heartbeat. */
const UNACKNOWLEDGED_MAX = 32

type Points = Rise['points']

const lastPhiOf = (points: Points): number => points.at(-1)?.[1] ?? Number.NEGATIVE_INFINITY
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
  /** The latest rise, with the curve of each peer that monitors its member. */
  #followed: { rise: Rise; silenced: Node; curves: Map<Node, Points> } | undefined
  #isRising = false

  constructor(threshold: number) {
    this.#threshold = threshold
  }

  /** Whether the phi of a silenced member is still being followed. */
  get isRising(): boolean {
    return this.#isRising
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
    const intervals = this.#intervals.getOrInsertComputed(from, () => [])
    intervals.push([Math.round(at), Math.round(at - previous)])
    if (intervals.length > INTERVALS_MAX) intervals.shift()
  }

  /** Starts following the phi that each monitoring peer has for a member that was just silenced. */
  beginRise(fleet: Fleet, member: string, jitterMs: number): void {
    const observers = fleet.connected.filter(({ name, cluster }) => {
      return this.#lastArrival.has(pair(member, name)) && cluster.phi(member) !== null
    })
    this.#isRising = observers.length > 0
    this.#followed = undefined
    if (!this.#isRising) return
    const rise: Rise = { member, jitterMs, points: [] }
    if (this.#rises.push(rise) > RISES_MAX) this.#rises.shift()
    const curves = new Map(observers.map((observer): [Node, Points] => [observer, []]))
    this.#followed = { rise, silenced: fleet.node(member), curves }
  }

  /** Adds a point to each peer's curve, until one has passed the threshold or none is measured any more. */
  sample(fleet: Fleet, at: number): void {
    if (!this.#isRising || this.#followed === undefined) return
    const { rise, curves } = this.#followed
    let isMeasured = false
    for (const observer of curves.keys()) {
      const phi = measuredPhi(fleet, observer, rise.member)
      if (phi !== null) this.#addPoint(observer, phi, at)
      isMeasured ||= phi !== null
    }
    this.#isRising = isMeasured && lastPhiOf(rise.points) < this.#threshold
  }

  /** Takes the phi of a suspicion's first observer, because a suspicion can follow the threshold between samples. */
  addReported(observer: Node, member: string, phi: number | null, at: number): void {
    if (this.#followed?.rise.member !== member || phi === null) return
    const { rise, silenced } = this.#followed
    const isOpen = silenced.condition === 'silenced' && lastPhiOf(rise.points) < this.#threshold
    if (isOpen) this.#addPoint(observer, phi, at)
  }

  /** The rise shows the highest curve. A peer whose curve is lower hears of the suspicion before it has risen. */
  #addPoint(observer: Node, phi: number, at: number): void {
    const points = this.#followed?.curves.get(observer)
    if (this.#followed === undefined || points === undefined) return
    const { rise } = this.#followed
    const shown = toHundredths(Math.min(RISE_PHI_MAX, phi))
    if (shown < Math.min(lastPhiOf(points) + RISE_PHI_STEP, this.#threshold)) return
    const silentMs = at - (this.#lastArrival.get(pair(rise.member, observer.name)) ?? at)
    points.push([Math.round(silentMs), shown])
    if (shown > lastPhiOf(rise.points)) rise.points = points
  }
}
