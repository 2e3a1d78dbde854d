import { knownOptions, wrong } from '../../common/check.ts'
import { HearsayError } from '../../common/errors.ts'
import { TTL_MAX_MS } from '../../common/ttl.ts'
import { hostNumber, numberOrDefault, optionalTimeoutMs } from '../common/host-number.ts'

/** Options of the rate limit stores. */
export interface RateLimitOptions {
  /**
   * A prefix for all keys. Limiters with the same prefix share their counts. By default, the prefix is the limiter's
   * window and limit, or a NestJS throttler's name. Set it to separate two equal limiters, or to keep the counts
   * when a limit changes. It is required if a function computes the limit or the window, except in NestJS.
   */
  prefix?: string | undefined
  /**
   * How long to wait for the server that owns a key, in milliseconds. This server then counts locally until
   * the owner answers again. Default: 250 on a LAN, and more between regions.
   *
   * By default, hits skip an owner that reports a blocked event loop. If you set this option, they skip it only
   * once the block has lasted this long.
   */
  timeoutMs?: number | undefined
  /**
   * Maximum number of keys in this process, across all limiters. Default 100,000.
   *
   * Beyond it, keys of the largest limiter are evicted, starting with those within their limit.
   *
   * If the limit is a function, any key with two hits counts as over its limit.
   */
  keysMax?: number | undefined
}

/** The default window of express-rate-limit and of @fastify/rate-limit. NestJS has none. */
export const DEFAULT_WINDOW_MS = 60_000

/**
 * The prefix of a limiter that has none. Limiters with different windows or limits are different limiters, and a hit
 * on one must not count for the other. `limit` is undefined if a function computes it.
 */
export const defaultPrefixOf = (windowMs: number | undefined, limit: number | undefined): string =>
  `${windowMs ?? ''}${limit === undefined ? '' : `/${limit}`}:`

/**
 * Throws `ERR_HEARSAY_OPTION` if a limiter without a prefix has a function as its limit or window. The function's text
 * cannot serve as a prefix, because it differs between builds.
 */
export function requirePrefixIfComputed(prefix: string | undefined, ...settings: unknown[]): void {
  if (prefix !== undefined || !settings.some((setting) => typeof setting === 'function')) return
  const cause =
    'a function computes the limit or window of this limiter, so it would share its counts with others'
  throw new HearsayError('ERR_HEARSAY_OPTION', `${cause}. Pass it its own \`store\`, with a \`prefix\``)
}

/** Applies the defaults. Throws `ERR_HEARSAY_OPTION` for an unknown or invalid option. */
export function checkOptions(options: RateLimitOptions): {
  prefix: string
  timeoutMs: number | undefined
  keysMax: number
} {
  const {
    prefix = '',
    timeoutMs,
    keysMax,
  } = knownOptions(options, ['prefix', 'timeoutMs', 'keysMax'], { keyPrefix: 'prefix?' })
  return {
    prefix,
    timeoutMs: optionalTimeoutMs(timeoutMs, 'timeoutMs'),
    keysMax: numberOrDefault(keysMax, 'keysMax', 100_000),
  }
}

/** Converts the length of a host's window to milliseconds. Throws `ERR_HEARSAY_OPTION` if it is not numeric. */
export const windowMsOf = (value: unknown, name: string): number =>
  hostNumber(value, name, { max: TTL_MAX_MS })

/**
 * Converts a host's limit to the number that the host compares hits with. Throws `ERR_HEARSAY_OPTION` if it is not
 * numeric, because the host would then allow every request.
 */
export function limitOf(value: unknown, name: string): number {
  const limit = Number(value)
  if (Number.isNaN(limit)) throw wrong(name, 'a number, or Infinity for no limit', value)
  return Math.min(Math.max(0, limit), Number.MAX_SAFE_INTEGER)
}

/** Like {@link limitOf}, but undefined for a limit that is missing or that a function computes for each request. */
export const fixedLimitOf = (value: unknown, name: string): number | undefined =>
  typeof value === 'function' || value === undefined ? undefined : limitOf(value, name)
