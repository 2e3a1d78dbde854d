// A counter is the total of per-process sums, as in a PN-counter (Shapiro et al., 2011). To stay small, it
// must eventually remove the sums of exited processes. A dead member can always return, so sums are removed
// by age instead. They are ordinary state keys, which every member replicates even if it never opens the
// counters. Sums are decimal strings, so that they stay exact beyond 2^53.
//
// The rules, which `ts/counters` implements:
//
// - N1 Parts. A part, at `KEY \0 PERIOD \0 RUN`, is what one process has added to a counter in one 12-hour
//   period. `RUN` is a random ID of the process, so each part has one writer.
// - N2 Batches. A process writes its changed parts every 100 ms, on `flush`, and before it leaves. The
//   release of a lock first writes the counters that have changed since its grant (L35).
// - N3 Base. The base, at `KEY \0`, is `[upTo, sum]`. The counter's value is `sum` plus the parts of all
//   periods after `upTo`. Both fields change in one write, so no part counts twice.
// - N4 Folding. Thirteen hours after a period closes, one member takes a lock and adds that period's parts to
//   the base with `state.update`. Without a quorum, nothing is folded and parts accumulate.
// - N5 Removing parts. Folded parts are deleted once all live members have the new base. A part that arrives
//   after its period was folded does not count, and the next fold deletes it.
// - N6 Delete. A member replicates the parts that it knows, and then sets the base's `sum` to their negated
//   total. Concurrent deletes set the same `sum`, so they subtract only once.
// - N7 Floor. The floor, at `\0`, is the `upTo` of every counter without a base. It allows a zero or expired
//   base to be removed.
// - N8 Limits. Parts can be deleted only after a base covers them, so bases and the floor are exempt from the
//   namespace's quota.
// - N9 Restore. A restore changes a counter with one write, so no member sees a mix of saved and current
//   entries. If the counter has entries, it adds the difference as a new part, which needs no quorum.
//   Otherwise it writes a base, so that an old disk cannot bring the saved parts back. That loses additions
//   to the base's last period by members that have not received the base yet.

import { type Shape, tupleOf } from './shapes.ts'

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
