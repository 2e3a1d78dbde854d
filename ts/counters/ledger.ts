import {
  type Base,
  CounterTotal,
  counterKeyOf,
  FLOOR_KEY,
  isBase,
  isPeriod,
  isSum,
  PERIOD_MS,
  periodOf,
} from '../common/counter-layout.ts'
import { codeOf } from '../common/errors.ts'
import type { WaitOptions } from '../common/wait.ts'
import type { Inbound } from '../messages/inbound.ts'
import type { State } from '../state/state.ts'
import { REMOVE } from '../state/update.ts'

/**
 * How long after a period ends its additions are folded (compacted). This allows 12 hours for a network
 * partition, and one more hour for the replicas to converge.
 */
const FOLD_AFTER_MS = 46_800_000
/** Number of counters that are folded (compacted) concurrently. */
const FOLD_BATCH_SIZE = 32

const sumOfParts = (parts: Iterable<[string, bigint]>): bigint =>
  [...parts].reduce((sum, [, part]) => sum + part, 0n)

/** A counter as read from the local replica. */
export interface CounterSnapshot {
  /** The last period that is already compacted. Entries for this and earlier periods are ignored. */
  readonly upTo: number
  /** The amounts added in periods after `upTo`, by state key. There is one entry per process and period. */
  readonly parts: Map<string, bigint>
  sum: bigint
}

/** The state operations, clock and settings that a {@link Ledger} depends on. */
export interface LedgerHost {
  state: Pick<State, 'delete' | 'keys' | 'set' | 'spread'>
  /**
   * Like `state.update`, but ignores the quota. Compaction must be able to write its result before it can
   * free space by deleting old entries (N8).
   */
  update(
    stateKey: string,
    change: (old: unknown) => Base | number | typeof REMOVE,
    options?: WaitOptions,
  ): Promise<unknown>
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
  /** The number of the current 12-hour period. It never decreases, even if the clock goes back. */
  #period = 0

  constructor(host: LedgerHost) {
    this.#host = host
  }

  /**
   * Adds `amount` to this process's own entry for the counter, and returns the entry's state key. Throws the
   * errors of `state.set`.
   */
  write(key: string, amount: bigint): string {
    const { state, inbound, now, run } = this.#host
    this.#period = Math.max(this.#period, Math.floor(now() / PERIOD_MS))
    // If the local clock is far behind, the current period may already be compacted, and readers would ignore
    // the write. In that case, use the first period that is not compacted.
    const partKey = `${key}\0${Math.max(this.#period, this.#readBase(key)[0] + 1)}\0${run}`
    state.set(partKey, String(BigInt(inbound.get(partKey, isSum) ?? 0) + amount))
    return partKey
  }

  read(key: string): CounterSnapshot {
    const [upTo, folded] = this.#readBase(key)
    const parts = new Map(this.#readParts(key, upTo, Number.POSITIVE_INFINITY))
    return { upTo, parts, sum: BigInt(folded) + sumOfParts(parts) }
  }

  /** Adds up all counters whose keys start with `prefix`, in one scan of the state. */
  totals(prefix: string): Map<string, CounterTotal> {
    const [totals, floor] = [new Map<string, CounterTotal>(), this.#floor]
    const isEntry = (value: unknown): value is unknown => isSum(value) || isBase(value) || isPeriod(value)
    for (const [stateKey, value] of this.#host.inbound.entries(prefix, isEntry))
      totals.getOrInsertComputed(counterKeyOf(stateKey), () => new CounterTotal(floor)).add(stateKey, value)
    totals.delete('')
    return totals
  }

  /** Lists the keys of all counters that have entries in the shared state. */
  keys(): Set<string> {
    const keys = new Set(this.#host.state.keys({}).map(counterKeyOf))
    keys.delete('')
    return keys
  }

  /**
   * Resets a counter, and returns the amount that was subtracted (N6). It sets the counter's base entry to
   * the negated sum of all additions that this member knows of. `wait` returns options with the remaining
   * timeout.
   */
  async reset(key: string, wait: () => WaitOptions): Promise<bigint> {
    const { state, update } = this.#host
    // Replicate the additions before subtracting them. Otherwise a crash could lose an addition that only
    // this member has, while its subtraction survives.
    await Promise.all([...this.read(key).parts.keys()].map((partKey) => state.spread(partKey, wait())))
    let subtracted = 0n
    const cancel = (old: unknown): Base | typeof REMOVE => {
      const [upTo, before] = this.#baseOrDefault(old)
      const sum = -sumOfParts(this.#readParts(key, upTo, Number.POSITIVE_INFINITY))
      subtracted = BigInt(before) - sum
      return old === undefined && sum === 0n ? REMOVE : [upTo, String(sum)]
    }
    await update(`${key}\0`, cancel, wait())
    return subtracted
  }

  /** Whether there is a period that is old enough to be folded (compacted), and has not been folded yet. */
  get isFoldDue(): boolean {
    return this.#floor < this.#lastFoldablePeriod
  }

  /**
   * Compacts each counter's old additions into its base entry, and deletes the entries that are no longer
   * needed (N4, N5, N7). Rejects with the errors of `state.update`.
   */
  async fold(): Promise<void> {
    const due = this.#lastFoldablePeriod
    const keys = [...this.keys()]
    let storeFullError: unknown
    // If the store is too full to fold one counter, continue with the rest. Folding counters that already
    // have a base entry, and removing expired counters, frees space for the next attempt.
    const skipIfFull = (key: string, error: unknown): void => {
      if (codeOf(error) !== 'ERR_HEARSAY_STORE_FULL') throw error
      this.#removeIfExpired(key, due)
      storeFullError = error
    }
    for (let at = 0; at < keys.length; at += FOLD_BATCH_SIZE) {
      const batch = keys.slice(at, at + FOLD_BATCH_SIZE)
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
    if (!hasOldParts && !this.#isBaseRemovable(key, this.#readBase(key))) return
    let covered = -1
    await update(`${key}\0`, (old): Base | typeof REMOVE => {
      const base = this.#baseOrDefault(old)
      const parts = this.#readParts(key, base[0], due)
      if (parts.length === 0 && this.#isBaseRemovable(key, base)) return REMOVE
      covered = parts.length === 0 ? base[0] : due
      return [covered, String(BigInt(base[1]) + sumOfParts(parts))]
    })
    // Every live member now has a base entry that includes these old additions, so their entries can be
    // deleted.
    for (const partKey of this.#partKeys(key)) if (periodOf(partKey) <= covered) state.delete(partKey)
  }

  /**
   * Deletes an expired counter that has no base entry. This needs no new entry, so it works even when the
   * store is full (N8).
   */
  #removeIfExpired(key: string, due: number): void {
    const { state, inbound } = this.#host
    const partKeys = this.#partKeys(key)
    const isOver = (period: number): boolean => period <= due && this.#hasExpired(period)
    if (inbound.get(`${key}\0`, isBase) !== undefined || !partKeys.map(periodOf).every(isOver)) return
    for (const partKey of partKeys) state.delete(partKey)
  }

  /** Whether a counter whose last addition was in `period` has outlived its TTL. */
  #hasExpired(period: number): boolean {
    const { now, ttlMs = Number.POSITIVE_INFINITY } = this.#host
    return (period + 1) * PERIOD_MS + ttlMs <= now()
  }

  /**
   * Whether a counter's base entry (its compacted sum) can be deleted. The sum must be zero or expired, and
   * the counter must have no other entries. The floor, which applies to counters without a base, must also
   * have reached `upTo`, so that compacted additions stay ignored.
   */
  #isBaseRemovable(key: string, [upTo, sum]: Base): boolean {
    return (sum === '0' || this.#hasExpired(upTo)) && upTo <= this.#floor && this.#partKeys(key).length === 0
  }

  get #lastFoldablePeriod(): number {
    return Math.floor((this.#host.now() - FOLD_AFTER_MS) / PERIOD_MS) - 1
  }

  get #floor(): number {
    return this.#host.inbound.get(FLOOR_KEY, isPeriod) ?? -1
  }

  #readBase(key: string): Base {
    return this.#baseOrDefault(this.#host.inbound.get(`${key}\0`, isBase))
  }

  #baseOrDefault(value: unknown): Base {
    return isBase(value) ? value : [this.#floor, '0']
  }

  #partKeys(key: string): string[] {
    return this.#host.state.keys({ prefix: `${key}\0` }).filter((stateKey) => isPeriod(periodOf(stateKey)))
  }

  /** Lists a counter's additions in the periods `after + 1` to `upTo`, as pairs of state key and amount. */
  #readParts(key: string, after: number, upTo: number): [string, bigint][] {
    const isEntry = (value: unknown): value is string | Base => isSum(value) || isBase(value)
    return this.#host.inbound
      .entries(`${key}\0`, isEntry)
      .flatMap(([stateKey, value]): [string, bigint][] => {
        const period = periodOf(stateKey)
        return period > after && period <= upTo && isSum(value) ? [[stateKey, BigInt(value)]] : []
      })
  }
}
