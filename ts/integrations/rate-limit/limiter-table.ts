import { BoundedMap } from '../../common/bounded.ts'
import { performance } from '../../common/timers.ts'

/**
 * How many entries are checked for expiry at each insertion. With four, at most a quarter of the table is
 * expired.
 */
const SWEEP_BATCH_SIZE = 4
/**
 * Keys that are over their rate limit are evicted last, unless they exceed this fraction of a limiter's keys.
 * If they could fill the table, new clients would evict each other before any of them reached the limit.
 */
const OVER_LIMIT_FRACTION_MAX = 0.9

/** One key's rate limit window, with the fields that {@link LimiterTable} needs for expiry and eviction. */
export interface RateLimitWindow {
  hits: number
  /** When the window ends, by `performance.now()`. */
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
 * When the table is full, it evicts from the limiter with the most keys, so that flooding one limiter does
 * not affect the others. Keys that are within their limit are evicted first, so that a flood does not unblock
 * a blocked client.
 */
export class LimiterTable<W extends RateLimitWindow> {
  /** Maximum number of keys. */
  max = 0
  /**
   * Eviction statistics. `windows` counts the windows that were evicted before they expired, and `blocks`
   * counts those among them that were over their limit. `at` is the last eviction's `performance.now()`.
   */
  readonly evicted: { windows: number; blocks: number; at: number } = {
    windows: 0,
    blocks: 0,
    at: Number.NEGATIVE_INFINITY,
  }
  readonly #windows = new Map<string, W>()
  readonly #byLimiter = new Map<string, LimiterKeys<W>>()
  /**
   * The position of the scan for expired entries. The scan cycles through the whole table, because windows
   * differ in length and so do not expire in insertion order.
   */
  #sweepCursor = this.#windows.entries()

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
   * Stores a key's window, and updates the key's place in the eviction order. Callers must not modify the
   * `limiter` field of a stored window.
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
    for (let scanned = 0; scanned < SWEEP_BATCH_SIZE; scanned++) {
      const next = this.#sweepCursor.next()
      if (next.done) {
        this.#sweepCursor = this.#windows.entries()
        break
      }
      const [key, { endsAt }] = next.value
      if (endsAt <= now) this.delete(key)
    }
    while (this.#windows.size >= this.max) {
      const victim = this.#nextToEvict()
      if (victim === undefined) return
      const [key, { endsAt, hits, limit }] = victim
      this.delete(key)
      if (endsAt <= now) continue
      this.evicted.windows++
      if (hits > limit) this.evicted.blocks++
      this.evicted.at = now
    }
  }

  #nextToEvict(): [string, W] | undefined {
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
