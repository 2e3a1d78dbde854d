import type { Cluster } from '../cluster.ts'
import type { Fleet } from './fleet.ts'
import type { Traffic } from './model.ts'

const HISTORY_SECONDS = 120
/** The history omits the start of all members, which would dwarf the rest of its chart. */
const HISTORY_DELAY_MS = 1_500
/** The idle rate covers this much time at least and at most. */
const IDLE_MIN_MS = 2_000
const IDLE_MAX_MS = 10_000

/** What all members have sent. */
export interface Totals {
  at: number
  bytes: number
  pings: number
  /** Any sign of replication or of a join. It stays the same while the cluster is idle. */
  activity: number
}

type Counts = Omit<Totals, 'at'>
const NOTHING: Counts = { bytes: 0, pings: 0, activity: 0 }

/** Adds up the members' traffic counters, and measures what they send when idle. */
export class Meter {
  #totals: Totals = { at: 0, ...NOTHING }
  readonly #counted = new WeakMap<Cluster, Counts>()
  /** The totals of each sample since the last activity. */
  #idle: Totals[] = []
  #startedAt: number | undefined
  #lastPoint: Totals | undefined
  readonly #history: Traffic['history'] = []
  readonly #idleBySize = new Map<number, number>()

  get totals(): Totals {
    return this.#totals
  }

  /** How long no member has replicated anything, in milliseconds. */
  get idleMs(): number {
    return this.#totals.at - (this.#idle[0] ?? this.#totals).at
  }

  get view(): Traffic {
    const idle = [...this.#idleBySize].map(([members, rate]) => ({ members, rate }))
    return { history: this.#history, idle: idle.sort((a, b) => a.members - b.members) }
  }

  /** Ends the idle period, because the members or the faults have changed. */
  disturb(): void {
    this.#idle = []
  }

  sample(fleet: Fleet, at: number): void {
    const { running } = fleet
    const totals = { ...this.#totals, at }
    let isGossiping = false
    for (const { cluster } of running) {
      const { traffic, rumors, antiEntropy, detector, messagesSent } = cluster.metrics()
      const counts: Counts = {
        bytes: traffic.bytesSent + traffic.frameBytesSent,
        pings: messagesSent.ping ?? 0,
        activity: rumors.recordsSent + rumors.idsSent + antiEntropy.bytesSent + detector.joins,
      }
      const before = this.#counted.get(cluster) ?? NOTHING
      for (const name of Object.keys(counts) as (keyof Counts)[]) totals[name] += counts[name] - before[name]
      this.#counted.set(cluster, counts)
      isGossiping ||= rumors.hot > 0
    }
    // Members measure a changed delay with a burst of pings.
    const isMeasuring = totals.pings - this.#totals.pings > running.length
    if (isGossiping || isMeasuring || totals.activity !== this.#totals.activity) this.#idle = []
    this.#totals = totals
    this.#idle = [...this.#idle.filter((earlier) => at - earlier.at <= IDLE_MAX_MS), totals]
    if (this.idleMs >= IDLE_MIN_MS) this.#measureIdle(fleet)
    this.#addPoint(running.length)
  }

  #measureIdle({ running, connected, isSplit }: Fleet): void {
    const [first = this.#totals] = this.#idle
    const bytes = this.#totals.bytes - first.bytes
    if (isSplit || running.length === 0 || running.length > connected.length) return
    this.#idleBySize.set(running.length, Math.round((1_000 * bytes) / this.idleMs / running.length))
  }

  #addPoint(members: number): void {
    this.#startedAt ??= this.#totals.at
    if (this.#totals.at - this.#startedAt < HISTORY_DELAY_MS) return
    this.#lastPoint ??= this.#totals
    const seconds = (this.#totals.at - this.#lastPoint.at) / 1_000
    if (seconds < 1) return
    const rate = (this.#totals.bytes - this.#lastPoint.bytes) / seconds / Math.max(1, members)
    if (this.#history.push({ members, rate: Math.round(rate) }) > HISTORY_SECONDS) this.#history.shift()
    this.#lastPoint = this.#totals
  }
}
