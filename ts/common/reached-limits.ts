import { performance } from './timers.ts'

/** How long a reached limit is reported. The addon reports its own limits for the same time. */
const REPORT_TTL_MS = 60_000

/**
 * Reports that a limit has rejected or dropped work. `name` must be a constant that docs/protocol/limits.md
 * lists, and completes the phrase "its limit of `max` ...".
 */
export type LimitReached = (name: string, max: number) => void

/** Records the limits that TypeScript enforces and has recently reached, for the warning `limit-reached`. */
export class ReachedLimits {
  /** Called when a limit is reached that is not currently reported. */
  onReached: () => void = () => {}
  readonly #byName = new Map<string, { name: string; max: number; until: number }>()

  record(name: string, max: number, now: number = performance.now()): void {
    const isReported = now <= (this.#byName.get(name)?.until ?? Number.NEGATIVE_INFINITY)
    this.#byName.set(name, { name, max, until: now + REPORT_TTL_MS })
    if (!isReported) this.onReached()
  }

  /** The limits that were reached within the last minute. */
  recent(now: number = performance.now()): { name: string; max: number }[] {
    return [...this.#byName.values()].flatMap(({ name, max, until }) => (now <= until ? { name, max } : []))
  }
}
