import { type Library, type Row, ratesOf, scatter } from './measure.js'

const DETECTORS = 1_000
const WINDOW = 100
const INTERVAL_MS = 1_000

interface Detector {
  heartbeat(nowMs: number): unknown
  phi(nowMs: number): number
}

/** The least work in JavaScript: running sums, a logistic curve for the normal distribution, and no validation. */
class PlainDetector implements Detector {
  readonly #intervals = new Float64Array(WINDOW)
  #count = 0
  #sum = 0
  #squares = 0
  #lastMs = 0

  heartbeat(nowMs: number): void {
    const place = this.#count++ % WINDOW
    const [oldest, interval] = [this.#intervals[place] as number, nowMs - this.#lastMs]
    this.#intervals[place] = interval
    this.#sum += interval - oldest
    this.#squares += interval * interval - oldest * oldest
    this.#lastMs = nowMs
  }

  phi(nowMs: number): number {
    const count = Math.min(this.#count, WINDOW)
    const mean = this.#sum / count
    const y = (nowMs - this.#lastMs - mean) / Math.max(Math.sqrt(this.#squares / count - mean * mean), 100)
    return Math.log10(1 + Math.exp(y * (1.5976 + 0.070566 * y * y)))
  }
}

/** Measures `PhiAccrualDetector` with the normal model, on 1,000 detectors with full windows. */
export async function phiRows(libraries: readonly Library[]): Promise<Row[]> {
  const factories: (() => Detector)[] = [
    () => new PlainDetector(),
    ...libraries.map((library) => () => new library.PhiAccrualDetector({ windowSize: WINDOW })),
  ]
  const lastMs = 2 * WINDOW * INTERVAL_MS
  const row = async (title: string, use: (detector: Detector, call: number) => unknown): Promise<Row> => {
    const calls = factories.map((create) => {
      const detectors = Array.from({ length: DETECTORS }, create)
      for (let now = INTERVAL_MS; now <= lastMs; now += INTERVAL_MS)
        for (const detector of detectors) detector.heartbeat(now)
      const next = scatter(detectors)
      let call = 0
      return () => use(next(), call++)
    })
    const [limitRate = 0, ...rates] = await ratesOf(title, calls)
    return { title, rates, limit: 'plain JavaScript', limitRate }
  }
  return [
    await row('phi: values computed', (detector, call) => detector.phi(lastMs + (call % 2_000))),
    await row('phi: heartbeats recorded', (detector, call) => detector.heartbeat(lastMs + call)),
  ]
}
