/**
 * Rate limits that hold for all servers together: stores for express-rate-limit, @fastify/rate-limit and @nestjs/throttler.
 *
 * @packageDocumentation
 */

import type { AnyCluster } from '../any-cluster.js'
import { checkVersion } from '../common/supported.js'
import { epochMs } from '../common/timers.js'
import { type Counters, countersOf, type RateLimitOptions } from './rate-limit/counters.js'
import type { Act, Count, Over } from './rate-limit/counts.js'

export type { RateLimitOptions } from './rate-limit/counters.js'
export { HearsayThrottlerStorage, type ThrottlerRecord } from './rate-limit/throttler.js'

/** Hits of a key and the end of its window. */
export interface Hits {
  /** Hits in the present window. */
  totalHits: number
  /** When the next window begins, by the clock of this server. */
  resetTime: Date
}

/** A store for `rateLimit({ store })` of express-rate-limit. Each limiter needs one of its own. */
export class HearsayStore {
  /** The option `prefix`. */
  readonly prefix: string
  /** Tells express-rate-limit that other servers count the same keys. */
  readonly localKeys: boolean = false
  readonly #counters: Counters
  readonly #timeoutMs: number
  #windowMs = 60_000
  #limit: number | undefined

  /** Works until the cluster ends; then each process counts alone. */
  constructor(cluster: AnyCluster, options: RateLimitOptions = {}) {
    checkVersion('rate-limit', 'express-rate-limit', ['7.0.0', '9.0.0'])
    const { prefix = '', timeoutMs = 250, keysMax = 100_000 } = options
    this.prefix = prefix
    this.#timeoutMs = timeoutMs
    this.#counters = countersOf(cluster, keysMax)
  }

  /** Called by the limiter. */
  init({ windowMs, limit }: { windowMs: number; limit?: unknown }): void {
    this.#limit = typeof limit === 'number' ? limit : undefined
    this.#windowMs = windowMs
  }

  /** The hits of a key; undefined if there are none. */
  async get(key: string): Promise<Hits | undefined> {
    const count = await this.#count('read', key)
    return count.leftMs === 0 ? undefined : toHits(count)
  }

  /** Counts a hit. */
  async increment(key: string): Promise<Hits> {
    return toHits(await this.#count('add', key))
  }

  /** Takes a hit back. */
  async decrement(key: string): Promise<void> {
    await this.#count('undo', key)
  }

  /** Forgets the hits of a key. */
  async resetKey(key: string): Promise<void> {
    await this.#count('reset', key)
  }

  /** Forgets the hits of all keys with this prefix, on all servers. */
  async resetAll(): Promise<void> {
    await this.#counters.clear(this.prefix)
  }

  #count(act: Act, key: string): Promise<Count> {
    const hit = { act, key: this.prefix + key, windowMs: this.#windowMs, max: 0, over: 'nothing' } as const
    return this.#counters.count({ ...hit, limiter: this.prefix, limit: this.#limit }, this.#timeoutMs)
  }
}

function toHits({ hits, leftMs }: Count): Hits {
  return { totalHits: hits, resetTime: new Date(epochMs() + leftMs) }
}

/** How @fastify/rate-limit hears of a count. */
export type FastifyCallback = (error: Error | null, result?: { current: number; ttl: number }) => void

/** What @fastify/rate-limit says of a limiter. */
export interface FastifyLimiter {
  /** Each hit over the limit begins the window anew. */
  continueExceeding?: boolean | undefined
  /** Each hit over the limit makes the window twice as long. */
  exponentialBackoff?: boolean | undefined
  /** Hits that a window allows. */
  max?: unknown
  /** The length of a window. */
  timeWindow?: unknown
  /** The route, if the limiter is of one. */
  routeInfo?: { method?: string | string[]; url?: string } | undefined
}

/** A store as @fastify/rate-limit has it. */
export interface FastifyStore {
  /** Counts a hit. */
  incr(key: string, callback: FastifyCallback, timeWindow: number, max: number): void
  /** Reads the count, without a hit. */
  read(key: string, callback: FastifyCallback, timeWindow: number, max: number): void
  /** Takes a hit back. */
  decr(key: string, callback: FastifyCallback, timeWindow: number, max: number): void
  /** The store of a route with limits of its own, which are a {@link FastifyLimiter}. */
  child(route: object): FastifyStore
}

/** Makes the `store` of @fastify/rate-limit. */
export function fastifyStore(
  cluster: AnyCluster,
  options: RateLimitOptions = {},
): new (
  limiter: FastifyLimiter,
) => FastifyStore {
  checkVersion('rate-limit', '@fastify/rate-limit', ['10.0.0', '12.0.0'])
  const { prefix = '', timeoutMs = 250, keysMax = 100_000 } = options
  const counters = countersOf(cluster, keysMax)

  return class Store implements FastifyStore {
    readonly #over: Over
    readonly #prefix: string

    constructor({ continueExceeding, exponentialBackoff }: FastifyLimiter, own = prefix) {
      this.#over = continueExceeding === true ? 'renew' : exponentialBackoff === true ? 'double' : 'nothing'
      this.#prefix = own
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
      // `fastify.createRateLimit()` makes limiters of no route: equal ones share their counts.
      const own = url === '' ? `${limiter.max}/${limiter.timeWindow}` : `${method} ${url}`
      return new Store(limiter, `${this.#prefix}${own} `)
    }

    #count(act: Act, key: string, callback: FastifyCallback, windowMs: number, max: number): void {
      const hit = {
        act,
        key: this.#prefix + key,
        windowMs,
        max,
        over: this.#over,
        limiter: this.#prefix,
        limit: max,
      }
      counters
        .count(hit, timeoutMs)
        // The plugin rounds up to seconds: without this rounding, a tiny excess over a whole second would become one more.
        .then(({ hits, leftMs }) => callback(null, { current: hits, ttl: Math.round(leftMs) }), callback)
    }
  }
}
