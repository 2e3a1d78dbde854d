import type { Fleet, Node } from './fleet.ts'
import type { Detection, Link, Liveness, Mark } from './model.ts'

/** Enough samples for the slowest detector of the settings to reach its threshold. */
const SAMPLES_MAX = 1_200
const MARKS_MAX = 16
/** A chart shows this much time, or starts this long before an unresolved fault. */
const WINDOW_MS = 15_000
const LEAD_MS = 3_000
/** Sampling pauses this long after a death, so that the failure does not scroll out of the chart. */
const TRAIL_MS = 2_000
const WORST_FIRST: readonly Liveness[] = ['left', 'dead', 'suspect', 'alive']

/** What one member believes about another. */
interface Opinion {
  observer: Node
  liveness: Liveness
  /** Null unless the observer measures heartbeats. */
  phi: number | null
}

/** Records what the members' failure detectors say about each other. */
export class DetectionTracker {
  readonly #threshold: number
  /** The latest opinions about each member. Those of silenced members are left out: they hear no peer. */
  #opinions = new Map<string, Opinion[]>()
  #links = new Map<string, Link>()
  readonly #phi = new Map<string, Detection['phi']>()
  readonly #marks = new Map<string, Mark[]>()

  constructor(threshold: number) {
    this.#threshold = threshold
  }

  get links(): Link[] {
    return [...this.#links.values()]
  }

  mark(member: string, mark: Mark): void {
    const marks = this.#marks.getOrInsertComputed(member, () => [])
    if (marks.push(mark) > MARKS_MAX) marks.shift()
  }

  /** The worst status that the member has on its own side of a partition. */
  liveness({ name, side }: Node): Liveness | null {
    const opinions = (this.#opinions.get(name) ?? []).filter(({ observer }) => observer.side === side)
    return WORST_FIRST.find((status) => opinions.some(({ liveness }) => liveness === status)) ?? null
  }

  view(member: string): Detection {
    const [phi, marks] = [this.#phi.get(member) ?? [], this.#marks.get(member) ?? []]
    const [fault] = this.#unresolvedMarks(member)
    const from = fault === undefined ? (phi.at(-1)?.[0] ?? 0) - WINDOW_MS : fault.at - LEAD_MS
    const views = { alive: 0, suspect: 0, dead: 0, left: 0 }
    for (const { liveness } of this.#opinions.get(member) ?? []) views[liveness]++
    return { member, threshold: this.#threshold, phi: phi.filter(([at]) => at >= from), marks, views }
  }

  sample(fleet: Fleet, at: number): void {
    const opinions = new Map(fleet.nodes.map(({ name }): [string, Opinion[]] => [name, []]))
    const links = new Map<string, Link>()
    for (const observer of fleet.connected) {
      for (const { name, liveness } of observer.cluster.members({ liveness: 'all' })) {
        if (name === observer.name) continue
        // For a suspect, `phi` returns what other members reported, not a measurement.
        const phi = liveness === 'alive' ? observer.cluster.phi(name) : null
        opinions.get(name)?.push({ observer, liveness, phi })
        const [a, b] = observer.name < name ? [observer.name, name] : [name, observer.name]
        const id = `${a} ${b}`
        if (phi === null && !(liveness === 'suspect' && this.#links.has(id))) continue
        links.set(id, [a, b, phi === null || phi >= this.#threshold || links.get(id)?.[2] === true])
      }
    }
    this.#opinions = opinions
    this.#links = links
    for (const { name } of fleet.isSplit ? [] : fleet.connected) {
      const isAlive = opinions.get(name)?.every(({ liveness }) => liveness === 'alive')
      if (isAlive && this.#unresolvedMarks(name).length > 0) this.mark(name, { at, kind: 'alive' })
    }
    for (const [name, about] of opinions) this.#sampleMember(name, about, at)
  }

  /** Records the phi that an accuser reported, because a suspicion can follow the threshold between samples. */
  addReported(member: string, phi: number | null, at: number): void {
    if (phi !== null && Number.isFinite(phi) && phi >= this.#threshold) this.#addSample(member, at, phi)
  }

  #sampleMember(member: string, opinions: readonly Opinion[], at: number): void {
    const gone = this.#unresolvedMarks(member).find(({ kind }) => kind === 'dead' || kind === 'left')
    const isPaused = gone !== undefined && at - gone.at > TRAIL_MS
    // A pause begins with a gap, so that no line is drawn across it.
    if (isPaused && this.#phi.get(member)?.at(-1)?.[1] === null) return
    const measured = isPaused ? [] : opinions.flatMap(({ phi }) => phi ?? [])
    this.#addSample(member, at, measured.length === 0 ? null : Math.max(...measured))
  }

  #addSample(member: string, at: number, phi: number | null): void {
    const samples = this.#phi.getOrInsertComputed(member, () => [])
    // JSON has no Infinity.
    const rounded = phi === null ? null : Math.round(100 * Math.min(999, phi)) / 100
    if (samples.push([at, rounded]) > SAMPLES_MAX) samples.shift()
  }

  /** The marks since the member was last seen to be alive. */
  #unresolvedMarks(member: string): Mark[] {
    const marks = this.#marks.get(member) ?? []
    return marks.slice(marks.findLastIndex(({ kind }) => kind === 'alive') + 1)
  }
}
