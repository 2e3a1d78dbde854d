import { BoundedMap } from '../../common/bounded.js'
import { performance } from '../../common/timers.js'

/**
 * Entries checked for expiry at each insertion. This keeps expired entries to at most a quarter of the table.
 */
const SWEEP_BATCH = 4
/**
 * Maximum fraction of a limiter's keys that stay protected for being over their limit. Without it, new
 * clients would evict each other before reaching the limit.
 */
const OVER_LIMIT_FRACTION_MAX = 0.9

/** The fields of an entry that {@link LimiterTable} reads. */
export interface Window {
  hits: number
  /** By `performance.now()`. */
  endsAt: number
  /** The limiter that the key belongs to. */
  limiter: string
  /** The number of hits that the limiter allows. */
  limit: number
}

/** One limiter's keys, split by whether they exceed the limit. Least recently used first. */
interface LimiterKeys<W> {
  within: BoundedMap<string, W>
  over: BoundedMap<string, W>
}

const sizeOf = <W>({ within, over }: LimiterKeys<W>): number => within.size + over.size

/**
 * A bounded table of the rate limit windows of several limiters, by key.
 *
 * A full table evicts from the limiter with the most keys, so flooding one limiter does not affect the
 * others. It evicts keys within their limit first, so a flood does not unblock a client.
 */
export class LimiterTable<W extends Window> {
  /** Maximum number of keys. */
  max = 0
  /**
   * How many unexpired windows were evicted, how many of them were over their limit, and the last eviction's
   * `performance.now()`.
   */
  readonly evicted: { windows: number; blocks: number; at: number } = {
    windows: 0,
    blocks: 0,
    at: Number.NEGATIVE_INFINITY,
  }
  readonly #windows = new Map<string, W>()
  readonly #byLimiter = new Map<string, LimiterKeys<W>>()
  /** Cycles through all entries, so that a long window cannot shield the expired ones behind it. */
  #sweep = this.#windows.entries()

  get size(): number {
    return this.#windows.size
  }

  /** Iterates over the keys in insertion order. */
  keys(): Iterable<string> {
    return this.#windows.keys()
  }

  get(key: string): W | undefined {
    return this.#windows.get(key)
  }

  /**
   * Stores a window, or re-ranks it after its hits have changed. The `limiter` of a stored window must not be
   * modified.
   */
  set(key: string, window: W): void {
    const stored = this.#windows.get(key)
    if (stored === undefined) this.#evictIfFull()
    else if (stored.limiter !== window.limiter) this.delete(key)
    this.#windows.set(key, window)
    let keys = this.#byLimiter.get(window.limiter)
    if (keys === undefined) {
      keys = {
        within: new BoundedMap(Number.POSITIVE_INFINITY),
        over: new BoundedMap(Number.POSITIVE_INFINITY),
      }
      this.#byLimiter.set(window.limiter, keys)
    }
    const [to, from] = window.hits > window.limit ? [keys.over, keys.within] : [keys.within, keys.over]
    from.delete(key)
    to.set(key, window)
  }

  delete(key: string): void {
    const window = this.#windows.get(key)
    const keys = window && this.#byLimiter.get(window.limiter)
    if (window === undefined || keys === undefined) return
    this.#windows.delete(key)
    if (!keys.within.delete(key)) keys.over.delete(key)
    if (sizeOf(keys) === 0) this.#byLimiter.delete(window.limiter)
  }

  #evictIfFull(): void {
    const now = performance.now()
    for (let scanned = 0; scanned < SWEEP_BATCH; scanned++) {
      const next = this.#sweep.next()
      if (next.done) {
        this.#sweep = this.#windows.entries()
        break
      }
      const [key, { endsAt }] = next.value
      if (endsAt <= now) this.delete(key)
    }
    while (this.#windows.size >= this.max) {
      const victim = this.#victim()
      if (victim === undefined) return
      const [key, { endsAt, hits, limit }] = victim
      this.delete(key)
      if (endsAt <= now) continue
      this.evicted.windows++
      if (hits > limit) this.evicted.blocks++
      this.evicted.at = now
    }
  }

  #victim(): [string, W] | undefined {
    let largest: LimiterKeys<W> | undefined
    for (const keys of this.#byLimiter.values()) {
      if (largest === undefined || sizeOf(keys) > sizeOf(largest)) largest = keys
    }
    if (largest === undefined) return undefined
    return (
      largest.over.size > OVER_LIMIT_FRACTION_MAX * sizeOf(largest) ? largest.over : largest.within
    ).oldest()
  }
}
