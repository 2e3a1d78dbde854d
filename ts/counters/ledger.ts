// How counters are stored in the shared state (docs/protocol/counters.md):
//
// - `KEY \0 PERIOD \0 RUN` is a part: what one process instance has added in one period.
// - `KEY \0` is the base: `[upTo, sum]`, the sum of all parts up to that period.
// - `\0` is the floor: the `upTo` of every counter that has no base.
//
// Folding compacts old parts into the base. Sums are decimal strings, so that they stay exact beyond 2^53.

import { codeOf } from '../common/errors.js'
import { type Shape, tupleOf } from '../common/shapes.js'
import type { WaitOptions } from '../common/wait.js'
import type { Inbound } from '../messages/inbound.js'
import type { State } from '../state/state.js'

export const PERIOD_MS = 43_200_000
/** A period is folded this long after its end: 12 hours for a partition, and one for the repair after it. */
const FOLD_AFTER_MS = 46_800_000
/** Counters that are folded concurrently. */
const FOLD_BATCH = 32
export const FLOOR_KEY = '\0'

type Base = [upTo: number, sum: string]

const isPeriod = (value: unknown): value is number => Number.isSafeInteger(value)
export const isSum = (value: unknown): value is string =>
  typeof value === 'string' && /^-?\d{1,40}$/.test(value)
const isBase: Shape<Base> = tupleOf<Base>(isPeriod, isSum)

/** The counter to which a state key belongs. */
export const counterOf = (stateKey: string): string => stateKey.split('\0', 1)[0] ?? ''
/** The period of a part; NaN for any other state key. */
export const periodOf = (stateKey: string): number => Number.parseInt(stateKey.split('\0', 2)[1] ?? '', 10)

const total = (parts: Iterable<[string, bigint]>): bigint =>
  [...parts].reduce((sum, [, part]) => sum + part, 0n)

/** A counter as read from the local replica. */
export interface Reading {
  /** Parts up to this period are ignored. */
  readonly upTo: number
  /** The parts of later periods, by their state keys. */
  readonly parts: Map<string, bigint>
  sum: bigint
}

/** What a ledger needs of its namespace. */
export interface LedgerHost {
  state: Pick<State, 'delete' | 'keys' | 'set' | 'spread'>
  /**
   * `state.update` without the quota, because bases and the floor must be written before any space is freed
   * (N8).
   */
  update(stateKey: string, change: (old: unknown) => unknown, options?: WaitOptions): Promise<unknown>
  inbound: Pick<Inbound, 'entries' | 'get'>
  /** Milliseconds since the Unix epoch. */
  now(): number
  /** A unique id of this process instance. */
  run: string
  ttlMs: number | undefined
}

/** Reads, writes and folds the entries of one set of counters. */
export class Ledger {
  readonly #host: LedgerHost
  /** The current period. It never decreases, even if the clock goes back. */
  #period = 0

  constructor(host: LedgerHost) {
    this.#host = host
  }

  /** Adds to this process's part, and returns the state key of that part. Throws as `state.set`. */
  write(key: string, amount: bigint): string {
    const { state, inbound, now, run } = this.#host
    this.#period = Math.max(this.#period, Math.floor(now() / PERIOD_MS))
    // If the local clock is far behind, its period may already be folded. Write to the first one that is not.
    const partKey = `${key}\0${Math.max(this.#period, this.#base(key)[0] + 1)}\0${run}`
    state.set(partKey, String(BigInt(inbound.get(partKey, isSum) ?? 0) + amount))
    return partKey
  }

  read(key: string): Reading {
    const [upTo, folded] = this.#base(key)
    const parts = new Map(this.#parts(key, upTo, Number.POSITIVE_INFINITY))
    return { upTo, parts, sum: BigInt(folded) + total(parts) }
  }

  /** The counters that have a base or a part. */
  keys(prefix = ''): Set<string> {
    const keys = new Set(this.#host.state.keys({ prefix }).map(counterOf))
    keys.delete('')
    return keys
  }

  /**
   * Sets the base so that it cancels all parts known here, and returns the amount subtracted (N6). `wait`
   * returns options with the remaining timeout.
   */
  async reset(key: string, wait: () => WaitOptions): Promise<bigint> {
    const { state, update } = this.#host
    // Replicate the parts first: one that only this member has could be lost in a crash after it was
    // subtracted.
    await Promise.all([...this.read(key).parts.keys()].map((partKey) => state.spread(partKey, wait())))
    let subtracted = 0n
    const cancel = (old: unknown): Base | undefined => {
      const [upTo, before] = this.#baseOr(old)
      const sum = -total(this.#parts(key, upTo, Number.POSITIVE_INFINITY))
      subtracted = BigInt(before) - sum
      return old === undefined && sum === 0n ? undefined : [upTo, String(sum)]
    }
    await update(`${key}\0`, cancel, wait())
    return subtracted
  }

  /** Whether a period has become old enough to be folded. */
  get isFoldDue(): boolean {
    return this.#floor < this.#duePeriod
  }

  /**
   * Folds old parts into their bases, and removes what is no longer needed (N4, N5, N7). Rejects as
   * `state.update`.
   */
  async fold(): Promise<void> {
    const due = this.#duePeriod
    const keys = [...this.keys()]
    let storeFullError: unknown
    // Continue when the store is full. Folding counters that have a base, and removing expired ones, frees
    // space for the others.
    const skipIfFull = (key: string, error: unknown): void => {
      if (codeOf(error) !== 'ERR_HEARSAY_STORE_FULL') throw error
      this.#removeIfExpired(key, due)
      storeFullError = error
    }
    for (let at = 0; at < keys.length; at += FOLD_BATCH) {
      const batch = keys.slice(at, at + FOLD_BATCH)
      await Promise.all(
        batch.map((key) => this.#foldCounter(key, due).catch((error) => skipIfFull(key, error))),
      )
    }
    if (storeFullError !== undefined) throw storeFullError
    await this.#host.update(FLOOR_KEY, (old) => Math.max(isPeriod(old) ? old : due, due))
  }

  async #foldCounter(key: string, due: number): Promise<void> {
    const { state, update } = this.#host
    const hasOldParts = this.#partKeys(key).some((partKey) => periodOf(partKey) <= due)
    if (!hasOldParts && !this.#isRemovable(key, this.#base(key))) return
    let covered = -1
    await update(`${key}\0`, (old): Base | undefined => {
      const base = this.#baseOr(old)
      const parts = this.#parts(key, base[0], due)
      if (parts.length === 0 && this.#isRemovable(key, base)) return undefined
      covered = parts.length === 0 ? base[0] : due
      return [covered, String(BigInt(base[1]) + total(parts))]
    })
    // All live members have a base that covers these parts, so they can be deleted.
    for (const partKey of this.#partKeys(key)) if (periodOf(partKey) <= covered) state.delete(partKey)
  }

  /** Deletes the parts of an expired counter that has no base. This works even in a full store (N8). */
  #removeIfExpired(key: string, due: number): void {
    const { state, inbound } = this.#host
    const partKeys = this.#partKeys(key)
    const isOver = (period: number): boolean => period <= due && this.#hasExpired(period)
    if (inbound.get(`${key}\0`, isBase) !== undefined || !partKeys.map(periodOf).every(isOver)) return
    for (const partKey of partKeys) state.delete(partKey)
  }

  /** Whether the TTL of a counter has passed, if its last addition was in this period. */
  #hasExpired(period: number): boolean {
    const { now, ttlMs = Number.POSITIVE_INFINITY } = this.#host
    return (period + 1) * PERIOD_MS + ttlMs <= now()
  }

  /**
   * Whether a base can be deleted: it is zero or expired, and the floor already excludes the parts that it
   * covered.
   */
  #isRemovable(key: string, [upTo, sum]: Base): boolean {
    return (sum === '0' || this.#hasExpired(upTo)) && upTo <= this.#floor && this.#partKeys(key).length === 0
  }

  get #duePeriod(): number {
    return Math.floor((this.#host.now() - FOLD_AFTER_MS) / PERIOD_MS) - 1
  }

  get #floor(): number {
    return this.#host.inbound.get(FLOOR_KEY, isPeriod) ?? -1
  }

  #base(key: string): Base {
    return this.#baseOr(this.#host.inbound.get(`${key}\0`, isBase))
  }

  #baseOr(value: unknown): Base {
    return isBase(value) ? value : [this.#floor, '0']
  }

  #partKeys(key: string): string[] {
    return this.#host.state.keys({ prefix: `${key}\0` }).filter((stateKey) => isPeriod(periodOf(stateKey)))
  }

  /** The parts of the periods after `after`, up to and including `upTo`. */
  #parts(key: string, after: number, upTo: number): [string, bigint][] {
    const isEntry = (value: unknown): value is string | Base => isSum(value) || isBase(value)
    return this.#host.inbound
      .entries(`${key}\0`, isEntry)
      .flatMap(([stateKey, value]): [string, bigint][] => {
        const period = periodOf(stateKey)
        return period > after && period <= upTo && isSum(value) ? [[stateKey, BigInt(value)]] : []
      })
  }
}
