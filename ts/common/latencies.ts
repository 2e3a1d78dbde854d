import { performance } from './timers.ts'

/**
 * Upper bounds of the histogram buckets, in seconds. They range from a request within one host to the default
 * timeout of `lock`.
 */
export const BUCKET_BOUNDS_SECONDS: readonly number[] = [
  0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30,
]
/**
 * Maximum topics or namespaces with their own series in a histogram. Further ones are counted under the empty
 * name.
 */
const SERIES_NAMES_MAX = 32

/** Whether a call resolved or rejected. */
export type Outcome = 'ok' | 'error'

/** One series of a latency histogram: the calls that have the same name (topic or namespace) and outcome. */
export interface Series {
  readonly name: string
  readonly outcome: Outcome
  /**
   * The non-cumulative count of each of {@link BUCKET_BOUNDS_SECONDS}, followed by the count of slower calls.
   */
  readonly counts: number[]
  /** Total duration in seconds. */
  sum: number
}

/** A latency histogram with a bounded number of series. */
export class Latencies {
  /**
   * Called with each recorded duration. The OpenTelemetry integration needs this, because its histograms
   * cannot import bucket counts.
   */
  listener: ((seconds: number, series: Series) => void) | undefined
  /**
   * The series with the empty name. They exist before any call, so that Prometheus alerts see their first
   * increase.
   */
  readonly #unnamed = createSeriesPair('')
  readonly #named = new Map<string, Record<Outcome, Series>>([['', this.#unnamed]])

  /**
   * Records the duration of a call that has just finished. `since` is its start time, from
   * `performance.now()`.
   */
  record(name: string, outcome: Outcome, since: number): void {
    const seconds = (performance.now() - since) / 1_000
    const series = (this.#named.get(name) ?? this.#addSeriesPair(name))[outcome]
    let bucket = 0
    while (seconds > (BUCKET_BOUNDS_SECONDS[bucket] ?? Number.POSITIVE_INFINITY)) bucket++
    series.counts[bucket] = (series.counts[bucket] ?? 0) + 1
    series.sum += seconds
    this.listener?.(seconds, series)
  }

  /** Returns the `ok` series and the `error` series of every name. */
  all(): Series[] {
    return [...this.#named.values()].flatMap(({ ok, error }) => [ok, error])
  }

  #addSeriesPair(name: string): Record<Outcome, Series> {
    if (this.#named.size > SERIES_NAMES_MAX) return this.#unnamed
    const added = createSeriesPair(name)
    this.#named.set(name, added)
    return added
  }
}

function createSeriesPair(name: string): Record<Outcome, Series> {
  const series = (outcome: Outcome): Series => {
    return { name, outcome, counts: new Array<number>(BUCKET_BOUNDS_SECONDS.length + 1).fill(0), sum: 0 }
  }
  return { ok: series('ok'), error: series('error') }
}
