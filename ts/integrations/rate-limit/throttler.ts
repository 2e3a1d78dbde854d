import type { AnyCluster } from '../../any-cluster.js'
import { checkVersion } from '../../common/supported.js'
import { type Counters, countersOf, type RateLimitOptions } from './counters.js'

/** What `@nestjs/throttler` is told after each request. Times are seconds. */
export interface ThrottlerRecord {
  /** Requests in the present window. */
  totalHits: number
  /** Seconds until the next window begins. */
  timeToExpire: number
  /** Whether the request is refused. */
  isBlocked: boolean
  /** Seconds until requests are let in again; 0 if they are. */
  timeToBlockExpire: number
}

/** The `storage` of the `ThrottlerModule` of NestJS. */
export class HearsayThrottlerStorage {
  readonly #counters: Counters
  readonly #prefix: string
  readonly #timeoutMs: number

  /** Works until the cluster ends; then each process counts alone. */
  constructor(cluster: AnyCluster, options: RateLimitOptions = {}) {
    checkVersion('rate-limit', '@nestjs/throttler', ['6.0.0', '7.0.0'])
    const { prefix = '', timeoutMs = 250, keysMax = 100_000 } = options
    this.#prefix = prefix
    this.#timeoutMs = timeoutMs
    this.#counters = countersOf(cluster, keysMax, 'nestjs-throttler')
  }

  /** Counts a request. `ttl` and `blockDuration` are milliseconds. */
  async increment(
    key: string,
    ttl: number,
    limit: number,
    blockDuration: number,
    throttlerName: string,
  ): Promise<ThrottlerRecord> {
    const { hits, leftMs } = await this.#counters.count(
      {
        act: 'add',
        key: `${this.#prefix}${throttlerName} ${key}`,
        windowMs: ttl,
        max: limit,
        limiter: this.#prefix + throttlerName,
        limit,
        // Without a duration, a client has to wait until the window is over.
        over: blockDuration > 0 ? 'block' : 'nothing',
        blockMs: Math.max(0, blockDuration),
      },
      this.#timeoutMs,
    )
    const [left, isBlocked] = [Math.ceil(leftMs / 1_000), hits > limit]
    return { totalHits: hits, timeToExpire: left, isBlocked, timeToBlockExpire: isBlocked ? left : 0 }
  }
}
