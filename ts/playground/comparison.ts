import { isDeepStrictEqual } from 'node:util'
import { bytesOf, type Spread, STYLES, type Style, type StyleResult } from './model.ts'

/** The writes that are kept for each style. */
const WRITES_MAX = 5

/** Keeps the latest undisturbed writes of each gossip style. It outlives restarts, so that styles can be compared. */
export class StyleComparison {
  /** The writes of a style have the same settings and cluster size. The latest is last. */
  readonly #spreads = new Map<Style, Spread[]>()
  /** The `id` of the latest write in each style, disturbed or not. */
  readonly #lastIds = new Map<Style, number>()

  get view(): StyleResult[] {
    return STYLES.flatMap((style) => {
      const spreads = this.#spreads.get(style) ?? []
      const latest = spreads.at(-1)
      if (latest === undefined) return []
      const { settings, members, value, bytes, bytesUntilAll, copies, receipts, isFinished } = latest
      const durationsMs = spreads.map((spread) => spread.receipts.at(-1)?.atMs ?? 0)
      const costs = { valueBytes: bytesOf(value), bytes, bytesUntilAll, copies, isFinished }
      const arrivalsMs = receipts.map(({ atMs }) => atMs)
      const isEarlier = latest.id !== this.#lastIds.get(style)
      return { settings, members, isEarlier, durationsMs, arrivalsMs, ...costs }
    })
  }

  /** Notes a new write, which may never be recorded. */
  begin({ id, settings }: Spread): void {
    this.#lastIds.set(settings.style, id)
  }

  /**
   * Keeps the current figures of a write that has reached all members, unless anti-entropy had to deliver it. A
   * later call for the same write replaces them.
   */
  record(spread: Spread): void {
    const { id, settings, members, receipts } = spread
    const earlier = this.#spreads.get(settings.style) ?? []
    const others = earlier.filter((one) => one.id !== id)
    if (receipts.some(({ way }) => way === 'repaired')) return void this.#spreads.set(settings.style, others)
    const alike = others.filter((one) => one.members === members && isDeepStrictEqual(one.settings, settings))
    this.#spreads.set(settings.style, [...alike, { ...spread }].slice(-WRITES_MAX))
  }
}
