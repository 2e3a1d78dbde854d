import type { ClusterSource } from '../../any-cluster.ts'
import { checkVersion } from '../../common/supported.ts'
import { type Counting, countingOn } from './counters.ts'
import { checkOptions, limitOf, type RateLimitOptions, windowMsOf } from './options.ts'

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
   * Counts a request. `ttl` and `blockDuration` are milliseconds.
   *
   * @throws `ERR_HEARSAY_OPTION` if `ttl`, `limit` or `blockDuration` is not numeric.
   */
  async increment(
    key: string,
    ttl: number,
    limit: number,
    blockDuration: number,
    throttlerName: string,
  ): Promise<ThrottlerRecord> {
    const max = limitOf(limit, 'limit')
    const windowMs = windowMsOf(ttl, 'ttl')
    const blockMs = blockDuration < 0 ? 0 : windowMsOf(blockDuration ?? 0, 'blockDuration')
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
