import { performance } from './timers.js'

/** Upper bounds of the buckets in seconds: from a request on one host to the default timeout of `lock`. */
export const BUCKETS: readonly number[] = [
  0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30,
]
/** Maximum names with their own series. Further ones share the empty name. */
const NAMES_MAX = 32

/** Whether a call resolved or rejected. */
export type Outcome = 'ok' | 'error'

/** The durations of the calls with one name and outcome. */
export interface Series {
  readonly name: string
  readonly outcome: Outcome
  /** The non-cumulative count of each of {@link BUCKETS}, followed by the count of slower calls. */
  readonly counts: number[]
  /** Total duration in seconds. */
  sum: number
}

/** A latency histogram with a bounded number of series. */
export class Latencies {
  /** Also receives each duration, because OpenTelemetry histograms cannot import bucket counts. */
  listener: ((seconds: number, series: Series) => void) | undefined
  /** The empty name exists from the start, so that alerts see the first calls. */
  readonly #unnamed = pair('')
  readonly #named = new Map<string, Record<Outcome, Series>>([['', this.#unnamed]])

  /** Records a call that began at `since`, by `performance.now()`. */
  record(name: string, outcome: Outcome, since: number): void {
    const seconds = (performance.now() - since) / 1_000
    const series = (this.#named.get(name) ?? this.#add(name))[outcome]
    let bucket = 0
    while (seconds > (BUCKETS[bucket] ?? Number.POSITIVE_INFINITY)) bucket++
    series.counts[bucket] = (series.counts[bucket] ?? 0) + 1
    series.sum += seconds
    this.listener?.(seconds, series)
  }

  /** All series. */
  all(): Series[] {
    return [...this.#named.values()].flatMap(({ ok, error }) => [ok, error])
  }

  #add(name: string): Record<Outcome, Series> {
    if (this.#named.size > NAMES_MAX) return this.#unnamed
    const added = pair(name)
    this.#named.set(name, added)
    return added
  }
}

function pair(name: string): Record<Outcome, Series> {
  const series = (outcome: Outcome): Series => {
    return { name, outcome, counts: new Array<number>(BUCKETS.length + 1).fill(0), sum: 0 }
  }
  return { ok: series('ok'), error: series('error') }
}
