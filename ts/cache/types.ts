import type { AnyCluster } from '../any-cluster.ts'
import type { Cluster } from '../cluster.ts'
import type { CacheMetrics } from '../common/cache-metrics.ts'

/** A `Cluster` with any schema, reduced to the methods that a cache uses. */
export type CacheCluster = AnyCluster & Pick<Cluster, 'ready' | 'size'>

/** The second argument of `load`, through which it sets the tags and TTL of its value. */
export interface Loading {
  /** Push the value's tags here, for `deleteTag`: at most 64, of 1 to 256 characters each. */
  tags: string[]
  /** The value's TTL in milliseconds, at most a year. Assign it to override the cache's `ttlMs`. */
  ttlMs: number
  /** Aborted when the load exceeds `loadMs`. */
  readonly signal: AbortSignal
}

/** Loads the value of a key after a cache miss. It returns `undefined` if there is none. */
export type Load<V> = (key: string, loading: Loading) => V | Promise<V>

/** Timeout and cancellation of a cache invalidation. */
export interface CacheWait {
  /** How long to wait for the other members, in milliseconds. Default: the cache's `timeoutMs`. */
  timeoutMs?: number | undefined
  /** Aborting this signal rejects the call with an `AbortError`. The invalidation continues. */
  signal?: AbortSignal | undefined
}

/** Options of {@link Cache.get}. */
export interface GetOptions<V> {
  /** Replaces the cache's `load` for this call. */
  load?: Load<V> | undefined
  /** Aborting this signal rejects the call with an `AbortError`. The load continues for other callers. */
  signal?: AbortSignal | undefined
}

/** Options of {@link Cache.set}. */
export interface SetOptions extends CacheWait {
  /** The value's TTL in milliseconds. Default: the cache's `ttlMs`. */
  ttlMs?: number | undefined
  /** The value's tags, for `deleteTag`: at most 64, of 1 to 256 characters each. */
  tags?: readonly string[] | undefined
}

/** Options of {@link cache}. Set the same on all members. */
export interface CacheOptions {
  /**
   * TTL of values in milliseconds. Together with `staleMs`, it bounds staleness after a partition or a missing
   * `delete`. Default 60,000.
   */
  ttlMs?: number | undefined
  /**
   * Stale-while-revalidate: how long after `ttlMs` the old value is served while one process reloads it, in
   * milliseconds. Default 0.
   */
  staleMs?: number | undefined
  /**
   * Negative caching: how long a missing value is remembered, in milliseconds. Default 0.
   *
   * If you set it, `delete` a key after you have created its database row.
   */
  missingMs?: number | undefined
  /**
   * Memory limit for values in each process, in bytes including overhead. Beyond it, values are evicted.
   * Default 64,000,000. A log of invalidated keys takes up to half as much again, between 4 and 40 MB.
   */
  maxBytes?: number | undefined
  /**
   * The fraction of `maxBytes` for local copies of values that other members own; 0 disables them. Default
   * 0.25.
   */
  near?: number | undefined
  /**
   * Timeout of a load in milliseconds, after which `get` rejects with `ERR_HEARSAY_TIMEOUT`. Default 30,000.
   */
  loadMs?: number | undefined
  /** Timeout of an invalidation in milliseconds. Default: 10,000 on a LAN, and more between regions. */
  timeoutMs?: number | undefined
  /**
   * Bypasses the cache while fewer members are live, including this one, so that each `get` loads. Default 1.
   *
   * Set it to a majority, so that the minority side stops serving stale values once it has detected a
   * partition.
   */
  minMembers?: number | undefined
}

/**
 * A distributed cache, opened by {@link cache}.
 *
 * `V` is the type of the values that you store. `R` is their type after a JSON round trip, in which a `Date`
 * becomes a string.
 */
export interface Cache<V, R = V> {
  /**
   * Reads a value from local memory or from the key's owner, and loads it on a miss. Each call gets its own
   * copy.
   *
   * @throws The error of `load` in the process that ran it, and `ERR_HEARSAY_LOAD` in other waiting
   * processes. Also `ERR_HEARSAY_TIMEOUT` after `loadMs`, or an `AbortError`.
   * @example
   * ```ts
   * const user = await users.get('42')
   * ```
   */
  get(key: string, options?: GetOptions<V>): Promise<R>
  /**
   * Stores a value, and resolves when the old value is invalidated on all live members.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` if a member has not acknowledged in time. hearsay keeps retrying until that
   * member answers or dies.
   * @throws `ERR_HEARSAY_VALUE` if the JSON exceeds 1 MB or a quarter of the cache's memory,
   * `ERR_HEARSAY_CODEC`, `ERR_HEARSAY_STOPPED` or an `AbortError`.
   * @example
   * ```ts
   * await users.set('42', { name: 'Ada' }, { ttlMs: 10_000, tags: ['team:7'] })
   * ```
   */
  set(key: string, value: V, options?: SetOptions): Promise<void>
  /**
   * Invalidates keys, and resolves when no live member serves their old values.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` as for {@link Cache.set}, `ERR_HEARSAY_STOPPED` or an `AbortError`.
   * @example
   * ```ts
   * await users.delete(['42', '43'])
   * ```
   */
  delete(keys: string | readonly string[], options?: CacheWait): Promise<void>
  /**
   * Invalidates all values whose key starts with one of these prefixes, like {@link Cache.delete}.
   *
   * A prefix is plain text, not a pattern. Each member scans its keys, so prefer tags for frequent calls.
   *
   * @throws `ERR_HEARSAY_KEY` for an empty prefix, and the errors of {@link Cache.delete}.
   * @example
   * ```ts
   * await users.deletePrefix('tenant:7:')
   * ```
   */
  deletePrefix(prefixes: string | readonly string[], options?: CacheWait): Promise<void>
  /**
   * Invalidates all values that have one of these tags, like {@link Cache.delete}.
   *
   * @example
   * ```ts
   * await users.deleteTag('team:7')
   * ```
   */
  deleteTag(tags: string | readonly string[], options?: CacheWait): Promise<void>
  /** Invalidates all values, like {@link Cache.delete}. */
  clear(options?: CacheWait): Promise<void>
  /**
   * Iterates over copies of the cached values on all members, without loading any.
   *
   * It scans the whole cache, so use it for tools and tests. Values that change or move meanwhile may be
   * repeated or missed. Values over 1 MB are skipped.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` if a member does not answer.
   */
  entries(options?: {
    /** Only keys that begin with this. */
    prefix?: string | undefined
  }): AsyncGenerator<[key: string, value: Exclude<R, undefined>], undefined>
  /** Returns this process's counters and gauges for the cache. */
  metrics(): CacheMetrics
  /**
   * Closes the cache in this process only. Afterwards each `get` loads, and other calls reject with
   * `ERR_HEARSAY_STOPPED`.
   */
  close(): void
}
