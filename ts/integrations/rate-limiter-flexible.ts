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
import type { ClusterSource } from '../any-cluster.ts'
import { notPromise, wrongArgument } from '../common/check.ts'
import { checkVersion } from '../common/supported.ts'
import { hostNumber } from './common/host-number.ts'
import { type Counting, countingOn } from './rate-limit/counters.ts'
import { type Count, type CounterOp, FOREVER_MS } from './rate-limit/counts.ts'
import { checkOptions, defaultPrefixOf, limitOf } from './rate-limit/options.ts'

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
  /** Separates the limiters that have no `keyPrefix`, which the base class gives one common default. */
  readonly #prefix: string

  /**
   * Creates a limiter.
   *
   * @throws `ERR_HEARSAY_OPTION`, or the errors of rate-limiter-flexible for invalid options.
   */
  constructor(options: LimiterOptions) {
    // The other options belong to rate-limiter-flexible, and differ between its versions.
    const { timeoutMs, keysMax } = checkOptions({
      timeoutMs: notPromise(options).timeoutMs,
      keysMax: options.keysMax,
    })
    for (const name of ['points', 'duration', 'blockDuration'] as const)
      hostNumber(options[name] ?? 0, name, { min: Number.NEGATIVE_INFINITY })
    super(options)
    this.#counters = countingOn(options.storeClient, keysMax, 'rate-limiter-flexible')
    this.#timeoutMs = timeoutMs
    const defaultPrefix = defaultPrefixOf(this.duration * 1_000, limitOf(this.points, 'points'))
    this.#prefix = options.keyPrefix === undefined ? defaultPrefix : ''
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
    const { hits, wasZero = false } = await this.#count('reset', key)
    return hits !== 0 || wasZero
  }

  /** Converts a count to a result. Called by rate-limiter-flexible. */
  protected _getRateLimiterRes(_key: string, changed: number, count: Count): RateLimiterRes {
    const { hits, leftMs, wasZero } = count
    const left = Math.max(this.points - hits, 0)
    const isFirst = hits === Number(changed) && !wasZero
    return new RateLimiterRes(left, leftMs > FOREVER_MS / 2 ? -1 : Math.round(leftMs), hits, isFirst)
  }

  /**
   * The window of a read or a delete. For this long after its start, an owner asks the key's former owner, whose
   * copy could later restore a count that has expired.
   */
  get #longestWindowMs(): number {
    return this.duration > 0 ? Math.max(this.duration, this.blockDuration || 0) * 1_000 : 0
  }

  #count(act: CounterOp, key: string, points = 0, durationMs = this.#longestWindowMs): Promise<Count> {
    // As in the other stores, a key without a positive duration never expires.
    const windowMs = durationMs > 0 ? Math.min(durationMs, FOREVER_MS) : FOREVER_MS
    // Without a `keyPrefix`, the application's key arrives unchanged, and can be a number.
    const hit = { act, key: this.#prefix + String(key), points, windowMs, max: 0, over: 'nothing' } as const
    const ranked = { ...hit, limiter: this.#prefix + this.keyPrefix, limit: limitOf(this.points, 'points') }
    return this.#counters.count(ranked, this.#timeoutMs, this.insuranceLimiter !== undefined)
  }
}
