import { isDeepStrictEqual } from 'node:util'
import { bytesOf, type Spread, STYLES, type Style, type StyleResult } from './model.js'

/** The writes that are kept for each style. */
const WRITES_MAX = 5

/** Keeps the latest undisturbed writes of each gossip style. It outlives restarts, so that styles can be compared. */
export class StyleComparison {
  /** The writes of a style have the same settings and cluster size. The latest is last. */
  readonly #spreads = new Map<Style, Spread[]>()

  get view(): StyleResult[] {
    return STYLES.flatMap((style) => {
      const spreads = this.#spreads.get(style) ?? []
      const latest = spreads.at(-1)
      if (latest === undefined) return []
      const { settings, members, value, bytes, bytesUntilAll, copies, receipts } = latest
      const durationsMs = spreads.map((spread) => spread.receipts.at(-1)?.atMs ?? 0)
      const costs = { valueBytes: bytesOf(value), bytes, bytesUntilAll, copies }
      return { settings, members, durationsMs, arrivalsMs: receipts.map(({ atMs }) => atMs), ...costs }
    })
  }

  /** Keeps a finished write, unless anti-entropy had to deliver it. Adding it again has no effect. */
  add(spread: Spread): void {
    const { settings, members, receipts } = spread
    const earlier = this.#spreads.get(settings.style) ?? []
    if (earlier.includes(spread) || receipts.some(({ way }) => way === 'repaired')) return
    const alike = earlier.filter(
      (one) => one.members === members && isDeepStrictEqual(one.settings, settings),
    )
    this.#spreads.set(settings.style, [...alike, spread].slice(-WRITES_MAX))
  }
}
