/**
 * rate-limiter-flexible: a limiter whose points hold for all servers together.
 *
 * @packageDocumentation
 */
import {
  type IRateLimiterStoreOptions,
  RateLimiterRedis,
  RateLimiterRes,
  type RateLimiterStoreAbstract,
} from 'rate-limiter-flexible'
import type { AnyCluster } from '../any-cluster.js'
import { wrongArgument } from '../common/check.js'
import { checkVersion } from '../common/supported.js'
import { type Counters, countersOf } from './rate-limit/counters.js'
import { type Act, type Count, FOREVER_MS } from './rate-limit/counts.js'

checkVersion('rate-limiter-flexible', 'rate-limiter-flexible', ['3.0.0', '12.0.0'])

/** Options of {@link RateLimiterHearsay}: those of every limiter with a store, `timeoutMs` and `keysMax`. */
export interface LimiterOptions extends Omit<IRateLimiterStoreOptions, 'storeClient'> {
  /** The cluster. */
  storeClient: AnyCluster
  /** Time another server has to answer, in milliseconds. Default 250. */
  timeoutMs?: number | undefined
  /** Keys that this process remembers, for all its limiters. Beyond it, the largest limiter loses keys, those within their limit first. Default 100,000. */
  keysMax?: number | undefined
}

/** The class that all limiters with a store extend. It is exported as a type only. */
const Limiter: new (
  options: IRateLimiterStoreOptions,
) => RateLimiterStoreAbstract & Pick<IRateLimiterStoreOptions, 'insuranceLimiter'> =
  Object.getPrototypeOf(RateLimiterRedis)

/**
 * A limiter for `consume`, `penalty`, `reward`, `block`, `set`, `get` and `delete`. While another server that counts a key does not answer,
 * and once the cluster has ended, the `insuranceLimiter` takes over; without one this server counts alone, from the last count that it knows.
 */
export class RateLimiterHearsay extends Limiter {
  readonly #counters: Counters
  readonly #timeoutMs: number

  /** Throws what rate-limiter-flexible says of wrong options. */
  constructor(options: LimiterOptions) {
    const { storeClient, timeoutMs = 250, keysMax = 100_000 } = options
    super(options)
    this.#counters = countersOf(storeClient, keysMax, 'rate-limiter-flexible')
    this.#timeoutMs = timeoutMs
  }

  /** Called by rate-limiter-flexible, as are the next ones. */
  protected async _upsert(key: string, points: number, windowMs: number, anew = false): Promise<Count> {
    // NaN would stay in the count, which then never exceeds the limit.
    if (!Number.isFinite(Number(points))) throw wrongArgument('points', 'a finite number', points)
    return this.#count(anew ? 'set' : 'add', key, Number(points), windowMs)
  }

  /** Called by rate-limiter-flexible. */
  protected async _get(key: string): Promise<Count | null> {
    const count = await this.#count('read', key)
    return count.leftMs === 0 ? null : count
  }

  /** Called by rate-limiter-flexible. */
  protected async _delete(key: string): Promise<boolean> {
    return (await this.#count('reset', key)).hits !== 0
  }

  /** Called by rate-limiter-flexible. */
  protected _getRateLimiterRes(_key: string, changed: number, { hits, leftMs }: Count): RateLimiterRes {
    const left = Math.max(this.points - hits, 0)
    const isFirst = hits === Number(changed)
    return new RateLimiterRes(left, leftMs > FOREVER_MS / 2 ? -1 : Math.round(leftMs), hits, isFirst)
  }

  #count(act: Act, key: string, points = 0, windowMs = 0): Promise<Count> {
    const hit = { act, key, points, windowMs: windowMs || FOREVER_MS, max: 0, over: 'nothing' } as const
    const ranked = { ...hit, limiter: this.keyPrefix, limit: this.points }
    return this.#counters.count(ranked, this.#timeoutMs, this.insuranceLimiter !== undefined)
  }
}
