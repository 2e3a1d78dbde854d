import b from 'benny'

/** The library under test, or another build of it. */
export type Library = typeof import('../../ts/index.ts')

/** One line of a table. Rates are operations per second. */
export interface Row {
  readonly title: string
  /** The rate of each build, with this one first. */
  readonly rates: readonly number[]
  /** What the rate is compared with. */
  readonly limit: string
  readonly limitRate: number
}

/** Holds the latest result, so that the compiler cannot drop a call. */
const sink: { result?: unknown } = {}

/** Runs the calls one after the other with benny, and returns the median calls per second of each. */
export async function ratesOf(title: string, calls: readonly (() => unknown)[]): Promise<number[]> {
  const cases = calls.map((call, index) => {
    const run = (): void => {
      sink.result = call()
    }
    return b.add(String(index), run, { maxTime: 1.5, minSamples: 10 })
  })
  const { results } = await b.suite(title, ...cases)
  return results.map(({ details }) => 1 / details.median)
}

/** Returns a function that visits all items, in an order that no cache can predict. */
export function scatter<T>(items: readonly T[]): () => T {
  let index = 0
  return () => {
    index = (index + 7_919) % items.length
    return items[index] as T
  }
}

/** Returns keys as flat strings, as they come from a parser. A concatenation would be flattened at its first use. */
export const keysOf = (prefix: string, count: number): string[] =>
  JSON.parse(JSON.stringify(Array.from({ length: count }, (_, i) => `${prefix}${i}`)))
