import { BoundedMap } from '../common/bounded.ts'
import { counterKeyOf, FLOOR_KEY, isSum, periodOf } from '../common/counter-layout.ts'
import { performance } from '../common/timers.ts'
import type { Inbound } from '../messages/inbound.ts'
import type { CounterSnapshot, Ledger } from './ledger.ts'

/** Maximum number of counters whose sums are cached. */
const CACHED_SUMS_MAX = 10_000
/** How long a cached sum is used before it is recomputed. A lagging state watcher can miss changes. */
const CACHE_TTL_MS = 1_000

/**
 * Caches the sum of each counter, so that a read does not have to add up all of the counter's state entries.
 * When one entry changes, the cached sum is adjusted by the difference.
 */
export class SumCache {
  readonly #ledger: Ledger
  readonly #inbound: Inbound
  readonly #cached = new BoundedMap<string, CounterSnapshot & { expiresAt: number }>(CACHED_SUMS_MAX)

  constructor(ledger: Ledger, inbound: Inbound) {
    this.#ledger = ledger
    this.#inbound = inbound
  }

  get(key: string): bigint {
    const [cached, now] = [this.#cached.get(key), performance.now()]
    if (cached !== undefined && now < cached.expiresAt) return cached.sum
    const reading = this.#ledger.read(key)
    this.#cached.set(key, { ...reading, expiresAt: now + CACHE_TTL_MS })
    return reading.sum
  }

  /**
   * Updates the cached sum after a state key has changed. It reads the key's current value, because the value
   * in a change event may be older than the cached one.
   */
  refresh(stateKey: string): void {
    if (stateKey === FLOOR_KEY) this.clear()
    const [key, period] = [counterKeyOf(stateKey), periodOf(stateKey)]
    const cached = this.#cached.get(key)
    if (cached === undefined || period <= cached.upTo) return
    const value = Number.isNaN(period) ? undefined : this.#inbound.get(stateKey, isSum)
    if (value === undefined) {
      // Compaction or a reset has changed the counter, so recompute its sum at the next read.
      this.#cached.delete(key)
      return
    }
    cached.sum += BigInt(value) - (cached.parts.get(stateKey) ?? 0n)
    cached.parts.set(stateKey, BigInt(value))
  }

  clear(): void {
    this.#cached.clear()
  }
}
