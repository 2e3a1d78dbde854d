import type { Cluster } from '../cluster.js'
import type { Meter, Totals } from './meter.js'
import type { Spread } from './model.js'

/** A write has stopped spreading after this much silence, plus one round trip. */
const SILENCE_MS = 1_200

/** A write, or a delete, which has no `version`. */
type Write = Omit<Spread, 'members' | 'arrivalsMs' | 'cost'> & { version: string | undefined }

/** Follows one write or delete: when it reaches each member, and what it costs. */
export class SpreadTracker {
  readonly view: Spread
  /** How long it took to reach each member that was running at the time. Null until it has. */
  readonly #arrivals: Map<Cluster, number | null>
  readonly #version: string | undefined
  readonly #before: Totals
  #after: Totals | undefined

  /** `before` has the meter's totals at the time of the write. */
  constructor({ version, ...write }: Write, writer: Cluster, members: readonly Cluster[], before: Totals) {
    this.view = { ...write, members: members.length, arrivalsMs: [0], cost: 'measuring' }
    this.#arrivals = new Map(members.map((member) => [member, member === writer ? 0 : null]))
    this.#version = version
    this.#before = before
  }

  get hasReachedAll(): boolean {
    return this.view.arrivalsMs.length === this.view.members
  }

  arrivalMs(member: Cluster): number | null {
    return this.#arrivals.get(member) ?? null
  }

  /** Whether a running member has the write. One that started later may have it from its initial state. */
  isOn(member: Cluster): boolean {
    if (this.#arrivals.has(member)) return this.arrivalMs(member) !== null
    return (member.state.get(this.view.key) ?? null) === this.view.value
  }

  /** Takes a change of a member's replica, if it is this write. */
  observe(member: Cluster, change: { type: string; key: string; version: string }, at: number): void {
    const matches = this.#version === undefined ? change.type === 'delete' : change.version === this.#version
    if (!matches || change.key !== this.view.key || this.#arrivals.get(member) !== null) return
    this.#arrivals.set(member, at - this.#before.at)
    this.view.arrivalsMs.push(at - this.#before.at)
  }

  /** Gives up on the cost, because other traffic would be counted in it. */
  disturb(): void {
    if (this.view.cost === 'measuring') this.view.cost = 'unknown'
  }

  /** Computes the cost once gossip has stopped: all bytes since the write, less the background messages. */
  sample(meter: Meter): void {
    if (this.view.cost !== 'measuring' || !this.hasReachedAll) return
    const silenceMs = Math.min(meter.idleMs, meter.totals.at - this.#before.at)
    if (silenceMs >= SILENCE_MS + 2 * this.view.delayMs) this.#after ??= meter.totals
    const [before, after, { backgroundSize }] = [this.#before, this.#after, meter]
    if (after === undefined || backgroundSize === undefined) return
    const backgroundBytes = backgroundSize * (after.background - before.background)
    this.view.cost = {
      bytes: Math.max(0, Math.round(after.bytes - before.bytes - backgroundBytes)),
      copies: after.copies - before.copies,
      repeats: after.repeats - before.repeats,
    }
  }
}
