// Counters are stored in the shared state as three kinds of entries (docs/protocol/counters.md):
//
// - A part, at `KEY \0 PERIOD \0 RUN`, is what one process has added to a counter in one 12-hour period.
// - A base, at `KEY \0`, is `[upTo, sum]`: the sum of all the counter's parts up to the period `upTo`.
// - The floor, at `\0`, is the `upTo` that applies to every counter without a base.
//
// Folding compacts old parts into the base. Sums are decimal strings, so that they stay exact beyond 2^53.

import { type Shape, tupleOf } from './shapes.js'

/** A set of counters is stored in the namespace with this prefix and the set's name. */
export const COUNTERS_NAMESPACE_PREFIX = 'counters/'
export const PERIOD_MS = 43_200_000
export const FLOOR_KEY = '\0'

export type Base = [upTo: number, sum: string]

export const isPeriod = (value: unknown): value is number => Number.isSafeInteger(value)
export const isSum = (value: unknown): value is string =>
  typeof value === 'string' && /^-?\d{1,40}$/.test(value)
export const isBase: Shape<Base> = tupleOf<Base>(isPeriod, isSum)

/** Extracts the counter's key from the state key of one of its entries. */
export function counterKeyOf(stateKey: string): string {
  const end = stateKey.indexOf('\0')
  return end < 0 ? stateKey : stateKey.slice(0, end)
}

/** Extracts the period number from a state key of the form `KEY \0 PERIOD \0 RUN`; NaN for other keys. */
export function periodOf(stateKey: string): number {
  const start = stateKey.indexOf('\0') + 1
  return start === 0 ? Number.NaN : Number.parseInt(stateKey.slice(start), 10)
}

/** Adds up the entries of one counter (N3). They must come in key order, which puts the base first. */
export class CounterTotal {
  sum = 0n
  /** The last folded period. */
  upTo: number
  /** The latest period that `sum` includes. */
  lastPeriod: number

  /** `floor` is the value of {@link FLOOR_KEY}, if any. */
  constructor(floor: unknown) {
    this.upTo = isPeriod(floor) ? floor : -1
    this.lastPeriod = this.upTo
  }

  add(stateKey: string, value: unknown): void {
    const period = periodOf(stateKey)
    if (stateKey.indexOf('\0') === stateKey.length - 1 && isBase(value)) {
      this.upTo = value[0]
      this.lastPeriod = value[0]
      this.sum = BigInt(value[1])
    } else if (period > this.upTo && isSum(value)) {
      this.sum += BigInt(value)
      this.lastPeriod = Math.max(this.lastPeriod, period)
    }
  }
}
