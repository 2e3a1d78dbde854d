import { after, setImmediate, type Timer } from '../common/timers.ts'
import type { Lagged } from './events.ts'

/**
 * Combines frequent reports of lag. For each source, the first report is forwarded in the next turn of the
 * event loop, and later ones once per interval, with the sum of their counts.
 */
export class LagThrottle {
  readonly #intervalMs: number
  readonly #report: (lagged: Lagged) => void
  /** The sources that were reported within the last interval, or are about to be. */
  readonly #sources = new Map<Lagged['source'], { unreported: Lagged | undefined; timer?: Timer }>()

  constructor(intervalMs: number, report: (lagged: Lagged) => void) {
    this.#intervalMs = intervalMs
    this.#report = report
  }

  add(lagged: Lagged): void {
    const known = this.#sources.get(lagged.source)
    if (known === undefined) {
      this.#sources.set(lagged.source, { unreported: lagged })
      setImmediate(() => this.#flush(lagged.source))
    } else known.unreported = { ...lagged, dropped: lagged.dropped + (known.unreported?.dropped ?? 0) }
  }

  /** Reports the remaining counts immediately, and cancels the timers. */
  end(): void {
    const sources = [...this.#sources.values()]
    this.#sources.clear()
    for (const { unreported, timer } of sources) {
      timer?.cancel()
      if (unreported !== undefined) this.#report(unreported)
    }
  }

  #flush(source: Lagged['source']): void {
    const lagged = this.#sources.get(source)?.unreported
    this.#sources.delete(source)
    if (lagged === undefined) return
    const timer = after(this.#intervalMs, () => this.#flush(source)).unref()
    this.#sources.set(source, { unreported: undefined, timer })
    this.#report(lagged)
  }
}
