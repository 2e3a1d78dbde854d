/**
 * A rate-limiter-flexible limiter that counts across all servers.
 *
 * @packageDocumentation
 */
import {
  type IRateLimiterStoreOptions,
  RateLimiterRedis,
  RateLimiterRes,
  type RateLimiterStoreAbstract,
} from 'rate-limiter-flexible'
import type { ClusterSource } from '../any-cluster.js'
import { notPromise, wrongArgument } from '../common/check.js'
import { checkVersion } from '../common/supported.js'
import { type Counting, countingOn } from './rate-limit/counters.js'
import { type Count, type CounterOp, FOREVER_MS } from './rate-limit/counts.js'

checkVersion('rate-limiter-flexible')

/**
 * Options of {@link RateLimiterHearsay}: those of any store-based limiter, plus `timeoutMs` and `keysMax`.
 */
export interface LimiterOptions extends Omit<IRateLimiterStoreOptions, 'storeClient'> {
  /** The cluster. */
  storeClient: ClusterSource
  /**
   * How long to wait for the server that owns a key, in milliseconds. Default: 250 on a LAN, and more between
   * regions. If you set it, hits skip a blocked owner only once the block has lasted this long.
   */
  timeoutMs?: number | undefined
  /**
   * Maximum number of keys in this process, across all limiters. Default 100,000.
   *
   * Beyond it, keys of the largest limiter are evicted, starting with those within their limit.
   */
  keysMax?: number | undefined
}

/** The base class of store-based limiters, which rate-limiter-flexible exports only as a type. */
const Limiter: new (
  options: IRateLimiterStoreOptions,
) => RateLimiterStoreAbstract & Pick<IRateLimiterStoreOptions, 'insuranceLimiter'> =
  Object.getPrototypeOf(RateLimiterRedis)

/**
 * A rate-limiter-flexible limiter that counts points across all servers.
 *
 * If a key's owner does not answer or the member has stopped, the `insuranceLimiter` takes over. Without one,
 * this server counts locally from the last known count.
 *
 * @example
 * ```ts
 * import { RateLimiterHearsay } from 'hearsay/rate-limiter-flexible'
 *
 * const logins = new RateLimiterHearsay({ storeClient: cluster, points: 5, duration: 60 })
 * await logins.consume('user:42') // rejects when the points are used up
 * ```
 */
export class RateLimiterHearsay extends Limiter {
  readonly #counters: Counting
  readonly #timeoutMs: number | undefined

  /**
   * Creates a limiter.
   *
   * @throws The errors of rate-limiter-flexible for invalid options.
   */
  constructor(options: LimiterOptions) {
    const { storeClient, timeoutMs, keysMax = 100_000 } = notPromise(options)
    super(options)
    this.#counters = countingOn(storeClient, keysMax, 'rate-limiter-flexible')
    this.#timeoutMs = timeoutMs
  }

  /** Adds points to a key. Called by rate-limiter-flexible. */
  protected async _upsert(
    key: string,
    points: number,
    windowMs: number,
    forceExpire = false,
  ): Promise<Count> {
    // NaN would make the count NaN, which never exceeds the limit.
    if (!Number.isFinite(Number(points))) throw wrongArgument('points', 'a finite number', points)
    return this.#count(forceExpire ? 'set' : 'add', key, Number(points), windowMs)
  }

  /** Reads a key's count. Called by rate-limiter-flexible. */
  protected async _get(key: string): Promise<Count | null> {
    const count = await this.#count('read', key)
    return count.leftMs === 0 ? null : count
  }

  /** Deletes a key's count. Called by rate-limiter-flexible. */
  protected async _delete(key: string): Promise<boolean> {
    return (await this.#count('reset', key)).hits !== 0
  }

  /** Converts a count to a result. Called by rate-limiter-flexible. */
  protected _getRateLimiterRes(_key: string, changed: number, { hits, leftMs }: Count): RateLimiterRes {
    const left = Math.max(this.points - hits, 0)
    const isFirst = hits === Number(changed)
    return new RateLimiterRes(left, leftMs > FOREVER_MS / 2 ? -1 : Math.round(leftMs), hits, isFirst)
  }

  #count(act: CounterOp, key: string, points = 0, windowMs = 0): Promise<Count> {
    const hit = { act, key, points, windowMs: windowMs || FOREVER_MS, max: 0, over: 'nothing' } as const
    const ranked = { ...hit, limiter: this.keyPrefix, limit: this.points }
    return this.#counters.count(ranked, this.#timeoutMs, this.insuranceLimiter !== undefined)
  }
}
