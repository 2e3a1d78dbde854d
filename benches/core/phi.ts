import { type Library, type Row, ratesOf, scatter } from './measure.ts'

const DETECTORS = 1_000
const WINDOW = 100
const INTERVAL_MS = 1_000
const LAST_MS = 2 * WINDOW * INTERVAL_MS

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

/** Creates detectors with full windows. */
function filled<D extends Detector>(create: () => D): D[] {
  const detectors = Array.from({ length: DETECTORS }, create)
  for (let now = INTERVAL_MS; now <= LAST_MS; now += INTERVAL_MS)
    for (const detector of detectors) detector.heartbeat(now)
  return detectors
}

async function batchRow(libraries: readonly Library[]): Promise<Row> {
  const title = 'phi: values computed by `phiAll`'
  const into = new Float64Array(DETECTORS)
  let call = 0
  const nextMs = (): number => LAST_MS + ((37 * call++) % 2_000)
  const plain = filled(() => new PlainDetector())
  const readPlain = (): void => {
    const nowMs = nextMs()
    for (let i = 0; i < DETECTORS; i++) into[i] = (plain[i] as PlainDetector).phi(nowMs)
  }
  const calls = libraries.map(({ PhiAccrualDetector }) => {
    const detectors = filled(() => new PhiAccrualDetector({ windowSize: WINDOW }))
    return () => PhiAccrualDetector.phiAll(detectors, nextMs(), into)
  })
  const [limitRate = 0, ...rates] = (await ratesOf(title, [readPlain, ...calls])).map(
    (rate) => rate * DETECTORS,
  )
  return { title, rates, limit: 'plain JavaScript', limitRate }
}

/** Measures `PhiAccrualDetector` with the normal model, on 1,000 detectors with full windows. */
export async function phiRows(libraries: readonly Library[]): Promise<Row[]> {
  const factories: (() => Detector)[] = [
    () => new PlainDetector(),
    ...libraries.map((library) => () => new library.PhiAccrualDetector({ windowSize: WINDOW })),
  ]
  const row = async (title: string, use: (detector: Detector, call: number) => unknown): Promise<Row> => {
    const calls = factories.map((create) => {
      const next = scatter(filled(create))
      let call = 0
      return () => use(next(), call++)
    })
    const [limitRate = 0, ...rates] = await ratesOf(title, calls)
    return { title, rates, limit: 'plain JavaScript', limitRate }
  }
  return [
    await row('phi: values computed', (detector, call) => detector.phi(LAST_MS + (call % 2_000))),
    await batchRow(libraries),
    await row('phi: heartbeats recorded', (detector, call) => detector.heartbeat(LAST_MS + call)),
  ]
}
