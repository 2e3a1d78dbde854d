import type { ClusterSource } from '../../any-cluster.js'
import { show, warnOnce } from '../../common/check.js'
import { checkVersion } from '../../common/supported.js'
import { type Counting, countingOn } from './counters.js'
import { checkOptions, limitOf, type RateLimitOptions, windowMsOf, windowMsOrDefault } from './options.js'

/** The result that `@nestjs/throttler` receives for each request. Durations are in seconds. */
export interface ThrottlerRecord {
  /** Requests in the current window. */
  totalHits: number
  /** Seconds until the next window begins. */
  timeToExpire: number
  /** Whether the request is rejected. */
  isBlocked: boolean
  /** Seconds until the block expires; 0 if the key is not blocked. */
  timeToBlockExpire: number
}

/**
 * A `storage` for the NestJS `ThrottlerModule` that counts requests across all servers.
 *
 * @example
 * ```ts
 * import { ThrottlerModule } from '@nestjs/throttler'
 * import { HearsayThrottlerStorage } from 'hearsay/rate-limit'
 *
 * ThrottlerModule.forRoot({ throttlers: [{ ttl: 60_000, limit: 100 }], storage: new HearsayThrottlerStorage(cluster) })
 * ```
 */
export class HearsayThrottlerStorage {
  readonly #counters: Counting
  readonly #prefix: string
  readonly #timeoutMs: number | undefined

  /**
   * Creates a storage. After the member stops, this process counts locally.
   *
   * @throws `ERR_HEARSAY_OPTION`.
   */
  constructor(cluster: ClusterSource, options: RateLimitOptions = {}) {
    checkVersion('@nestjs/throttler')
    const { prefix, timeoutMs, keysMax } = checkOptions(options)
    this.#prefix = prefix
    this.#timeoutMs = timeoutMs
    this.#counters = countingOn(cluster, keysMax, 'nestjs-throttler')
  }

  /**
   * Counts a request. `ttl` and `blockDuration` are milliseconds. A `ttl` that is not numeric becomes one minute,
   * with a process warning.
   */
  async increment(
    key: string,
    ttl: number,
    limit: number,
    blockDuration: number,
    throttlerName: string,
  ): Promise<ThrottlerRecord> {
    // NestJS's own storage limits nothing if the limit is not set, and then `ttl` is often missing too.
    if (Number.isNaN(Number(limit))) {
      const result = `so the throttler ${show(throttlerName)} allows every request`
      warnOnce(result, () => `limit must be a number, got ${show(limit)}, ${result}`)
      return { totalHits: 1, timeToExpire: 0, isBlocked: false, timeToBlockExpire: 0 }
    }
    const max = limitOf(limit)
    const windowMs = windowMsOrDefault(ttl, 'ttl')
    const blockMs = blockDuration > 0 ? windowMsOf(blockDuration, 'blockDuration') : 0
    const { hits, leftMs } = await this.#counters.count(
      {
        act: 'add',
        key: `${this.#prefix}${throttlerName} ${key}`,
        windowMs,
        max,
        limiter: this.#prefix + throttlerName,
        limit: max,
        // Without a block duration, the client is rejected until the window expires.
        over: blockMs > 0 ? 'block' : 'nothing',
        blockMs,
      },
      this.#timeoutMs,
    )
    // Round to milliseconds first, or a floating-point error could add a whole second.
    const [left, isBlocked] = [Math.ceil(Math.round(leftMs) / 1_000), hits > max]
    return { totalHits: hits, timeToExpire: left, isBlocked, timeToBlockExpire: isBlocked ? left : 0 }
  }
}
