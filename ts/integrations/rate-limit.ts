/**
 * Cluster-wide rate limit stores for express-rate-limit, `@fastify/rate-limit` and `@nestjs/throttler`.
 *
 * @packageDocumentation
 */

import type { ClusterSource } from '../any-cluster.ts'
import { HearsayError } from '../common/errors.ts'
import { checkVersion } from '../common/supported.ts'
import { applicationEpochMs } from '../common/timers.ts'
import { type Counting, countingOn } from './rate-limit/counters.ts'
import type { Count, CounterOp, Hit, OverLimitPolicy } from './rate-limit/counts.ts'
import {
  checkOptions,
  DEFAULT_WINDOW_MS,
  defaultPrefixOf,
  fixedLimitOf,
  limitOf,
  type RateLimitOptions,
  requirePrefixIfComputed,
  windowMsOf,
} from './rate-limit/options.ts'

export type { RateLimitOptions } from './rate-limit/options.ts'
export { HearsayThrottlerStorage, type ThrottlerRecord } from './rate-limit/throttler.ts'

/** A key's hit count, and the end of its window. */
export interface Hits {
  /** Hits in the current window. */
  totalHits: number
  /** When the next window starts, by this server's clock. */
  resetTime: Date
}

/**
 * A store for express-rate-limit that counts hits across all servers. Each limiter needs its own.
 *
 * @example
 * ```ts
 * import { rateLimit } from 'express-rate-limit'
 * import { HearsayStore } from 'hearsay/rate-limit'
 *
 * const limiter = rateLimit({ windowMs: 60_000, limit: 100, store: new HearsayStore(cluster) })
 * ```
 */
export class HearsayStore {
  /** Declares to express-rate-limit that keys are shared between servers. */
  readonly localKeys: boolean = false
  readonly #counters: Counting
  readonly #timeoutMs: number | undefined
  readonly #prefixOption: string | undefined
  /** Undefined until a limiter uses this store. */
  #windowMs: number | undefined
  #limit: number | undefined
  /** Each call fails with the error of `init`, in case the caller has ignored it. */
  #initError: unknown

  /**
   * Creates a store. After the member stops, this process counts locally.
   *
   * @throws `ERR_HEARSAY_OPTION`.
   */
  constructor(cluster: ClusterSource, options: RateLimitOptions = {}) {
    checkVersion('express-rate-limit')
    const { timeoutMs, keysMax } = checkOptions(options)
    this.#prefixOption = options.prefix
    this.#timeoutMs = timeoutMs
    this.#counters = countingOn(cluster, keysMax)
  }

  /** The `prefix` option. The default is made of the limiter's window and limit, and is empty until `init`. */
  get prefix(): string {
    return (
      this.#prefixOption ?? (this.#windowMs === undefined ? '' : defaultPrefixOf(this.#windowMs, this.#limit))
    )
  }

  /**
   * Receives the limiter's options. Called by express-rate-limit.
   *
   * @throws `ERR_HEARSAY_OPTION` if `windowMs` or `limit` is not numeric, or if `limit` is a function and the store
   * has no `prefix`. `rateLimit()` then throws that error.
   */
  init({ windowMs, limit }: { windowMs: number; limit?: unknown }): void {
    this.#initError = undefined
    try {
      requirePrefixIfComputed(this.#prefixOption, limit)
      this.#limit = fixedLimitOf(limit, 'limit')
      this.#windowMs = windowMsOf(windowMs, 'windowMs')
    } catch (error) {
      this.#initError = error
      // express-rate-limit 8 only logs this error, so the server would start and fail every request. It reads
      // `resetKey` next, which is the last chance to throw to the caller of `rateLimit()`.
      const get = (): never => {
        Reflect.deleteProperty(this, 'resetKey')
        throw error
      }
      Object.defineProperty(this, 'resetKey', { get, configurable: true })
      throw error
    }
  }

  /** Reads a key's hits; `undefined` if there are none. */
  async get(key: string): Promise<Hits | undefined> {
    const count = await this.#count('read', key)
    return count.leftMs === 0 ? undefined : toHits(count)
  }

  /** Counts a hit. */
  async increment(key: string): Promise<Hits> {
    this.#windowMs ??= DEFAULT_WINDOW_MS
    return toHits(await this.#count('add', key))
  }

  /** Removes one hit. */
  async decrement(key: string): Promise<void> {
    await this.#count('undo', key)
  }

  /**
   * Resets a key's hits.
   *
   * @throws `ERR_HEARSAY_OPTION` if this store has no `prefix` and belongs to no limiter, like `get` and `decrement`.
   */
  async resetKey(key: string): Promise<void> {
    await this.#count('reset', key)
  }

  /** Resets all keys with this store's prefix, on all servers. */
  async resetAll(): Promise<void> {
    await this.#counters.clear(this.prefix)
  }

  #count(act: CounterOp, key: string): Promise<Count> {
    if (this.#initError !== undefined) throw this.#initError
    if (this.#prefixOption === undefined && this.#windowMs === undefined) {
      const cause = 'this store has no prefix and belongs to no limiter, so it cannot find the count'
      const remedy = "Use the limiter's own store, or pass the same `prefix` to both stores"
      throw new HearsayError('ERR_HEARSAY_OPTION', `${cause}. ${remedy}`)
    }
    const { prefix } = this
    const hit: Hit = {
      act,
      key: prefix + key,
      windowMs: this.#windowMs ?? DEFAULT_WINDOW_MS,
      max: 0,
      over: 'nothing',
      limiter: prefix,
      limit: this.#limit,
    }
    return this.#counters.count(hit, this.#timeoutMs)
  }
}

function toHits({ hits, leftMs }: Count): Hits {
  return { totalHits: hits, resetTime: new Date(applicationEpochMs() + leftMs) }
}

/** The callback through which `@fastify/rate-limit` receives a count. */
export type FastifyCallback = (error: Error | null, result?: { current: number; ttl: number }) => void

/** The limiter options that `@fastify/rate-limit` passes to its store. */
export interface FastifyLimiter {
  /** Whether each hit over the limit restarts the window. */
  continueExceeding?: boolean | undefined
  /** Whether each hit over the limit doubles the window. */
  exponentialBackoff?: boolean | undefined
  /** The number of hits allowed per window. */
  max?: unknown
  /** The length of a window. */
  timeWindow?: unknown
  /** The store that was passed to `createRateLimit` or `rateLimit`. */
  store?: unknown
  /** The route, for a per-route limiter. */
  routeInfo?: { method?: string | string[]; url?: string } | undefined
}

function overLimitPolicyOf({ continueExceeding, exponentialBackoff }: FastifyLimiter): OverLimitPolicy {
  if (continueExceeding) return 'renew'
  return exponentialBackoff ? 'double' : 'nothing'
}

/** Throws `ERR_HEARSAY_OPTION` for a window that the plugin could not parse. */
function defaultFastifyPrefixOf(limiter: FastifyLimiter): string {
  const { timeWindow, max } = limiter
  // The plugin turns a text that it cannot parse into `undefined`, and then fails on every request.
  const isFixed = 'timeWindow' in limiter && typeof timeWindow !== 'function'
  return defaultPrefixOf(isFixed ? windowMsOf(timeWindow, 'timeWindow') : undefined, fixedLimitOf(max, 'max'))
}

/** The store interface of `@fastify/rate-limit`. */
export interface FastifyStore {
  /** Counts a hit. */
  incr(key: string, callback: FastifyCallback, timeWindow: number, max: number): void
  /** Reads the count without adding a hit. */
  read(key: string, callback: FastifyCallback, timeWindow: number, max: number): void
  /** Removes one hit. */
  decr(key: string, callback: FastifyCallback, timeWindow: number, max: number): void
  /** Creates the store for a route with its own limits, passed as a {@link FastifyLimiter}. */
  child(route: object): FastifyStore
}

/**
 * Creates a store class for `@fastify/rate-limit` that counts hits across all servers.
 *
 * Each route counts separately. Limiters from `createRateLimit` or `rateLimit` share their counts if `max`
 * and `timeWindow` are equal. If either is a function, pass that limiter its own `store` with a `prefix`.
 *
 * @throws `ERR_HEARSAY_OPTION`, also from the plugin if such a `prefix` is missing or a `timeWindow` is invalid.
 * @example
 * ```ts
 * import rateLimit from '@fastify/rate-limit'
 * import Fastify from 'fastify'
 * import { fastifyStore } from 'hearsay/rate-limit'
 *
 * const app = Fastify()
 * await app.register(rateLimit, { max: 100, timeWindow: 60_000, store: fastifyStore(cluster) })
 * ```
 */
export function fastifyStore(
  cluster: ClusterSource,
  options: RateLimitOptions = {},
): new (
  limiter: FastifyLimiter,
) => FastifyStore {
  checkVersion('@fastify/rate-limit')
  const { timeoutMs, keysMax } = checkOptions(options)
  const counters = countingOn(cluster, keysMax)

  return class Store implements FastifyStore {
    /** Lets `child` of the plugin's store recognize a limiter's own store. */
    static readonly prefix = options.prefix
    readonly #over: OverLimitPolicy
    readonly #prefix: string

    constructor(limiter: FastifyLimiter, route = '') {
      if (route === '') requirePrefixIfComputed(options.prefix, limiter.max, limiter.timeWindow)
      const defaultPrefix = defaultFastifyPrefixOf(limiter)
      this.#over = overLimitPolicyOf(limiter)
      this.#prefix = (options.prefix ?? defaultPrefix) + route
    }

    incr(key: string, callback: FastifyCallback, timeWindow: number, max: number): void {
      this.#count('add', key, callback, timeWindow, max)
    }

    read(key: string, callback: FastifyCallback, timeWindow: number, max: number): void {
      this.#count('read', key, callback, timeWindow, max)
    }

    decr(key: string, callback: FastifyCallback, timeWindow: number, max: number): void {
      this.#count('undo', key, callback, timeWindow, max)
    }

    child(route: object): FastifyStore {
      const limiter: FastifyLimiter = route
      const { method = '', url = '' } = limiter.routeInfo ?? {}
      if (url !== '') return new Store(limiter, `${method} ${url} `)
      // Limiters from `fastify.createRateLimit()` have no route, and the plugin passes their `store` on unused.
      const OwnStore = limiter.store as typeof Store | undefined
      if (OwnStore !== Store && OwnStore?.prefix !== undefined) return new OwnStore(limiter)
      requirePrefixIfComputed(undefined, limiter.max, limiter.timeWindow)
      return new Store(limiter, `${limiter.max}/${limiter.timeWindow} `)
    }

    #count(act: CounterOp, key: string, callback: FastifyCallback, timeWindow: number, max: number): void {
      // Either can be the result of the application's function.
      const [windowMs, limit] = [windowMsOf(timeWindow, 'timeWindow'), limitOf(max, 'max')]
      const hit = {
        act,
        key: this.#prefix + key,
        windowMs,
        max: limit,
        over: this.#over,
        limiter: this.#prefix,
        limit,
      }
      counters
        .count(hit, timeoutMs)
        // Round to milliseconds. The plugin rounds up to seconds, so a tiny floating-point excess would add a
        // whole second.
        .then(({ hits, leftMs }) => callback(null, { current: hits, ttl: Math.round(leftMs) }), callback)
    }
  }
}
