import type { AnyCluster } from '../any-cluster.js'
import type { Cluster } from '../cluster.js'
import type { CacheMetrics } from '../common/attached.js'

/** A cluster of whatever schema, as far as a cache needs it. */
export type CacheCluster = AnyCluster & Pick<Cluster, 'ready' | 'size'>

/** What a `load` can say about the value it gives. */
export interface Loading {
  /** Push the tags of the value here, at most 64 of 1 to 256 characters each. `deleteTag` with one of them deletes the value. */
  tags: string[]
  /** How long the value is fresh, in milliseconds, at most a year; as the option says, unless `load` changes it. */
  ttlMs: number
  /** Aborted when `loadMs` is over. */
  readonly signal: AbortSignal
}

/** Gives the value of a key that is not in the cache; undefined: there is none. */
export type Load<V> = (key: string, loading: Loading) => V | Promise<V>

/** How long a delete waits for the other members. */
export interface CacheWait {
  /** In milliseconds; default: that of the cache. */
  timeoutMs?: number | undefined
  /** Ends the wait with an `AbortError`; the members are told all the same. */
  signal?: AbortSignal | undefined
}

/** Options of one `get`. */
export interface GetOptions<V> {
  /** Used in place of the `load` of the cache. */
  load?: Load<V> | undefined
  /** Ends the wait with an `AbortError`; the load goes on for others. */
  signal?: AbortSignal | undefined
}

/** Options of one `set`. */
export interface SetOptions extends CacheWait {
  /** How long the value is fresh, in milliseconds; default: that of the cache. */
  ttlMs?: number | undefined
  /** `deleteTag` with one of them deletes the value; at most 64 of 1 to 256 characters each. */
  tags?: readonly string[] | undefined
}

/** Options of a cache. All members should use the same. */
export interface CacheOptions {
  /** How long a value is fresh, in milliseconds. It also limits the harm of a partition and of a forgotten `delete`. Default 60,000. */
  ttlMs?: number | undefined
  /** How long after `ttlMs`, in milliseconds, the old value is still given at once while one process loads a new one. Default 0. */
  staleMs?: number | undefined
  /** How long it is remembered that there is no value, in milliseconds. Default 0. */
  missingMs?: number | undefined
  /** Memory for values in each process, in bytes, their overhead included. Default 64,000,000. */
  maxBytes?: number | undefined
  /** Share of `maxBytes` for copies of values that other members own; 0 keeps none. Default 0.25. */
  near?: number | undefined
  /** Longest load, in milliseconds; then `get` rejects with `ERR_HEARSAY_TIMEOUT`. Default 30,000. */
  loadMs?: number | undefined
  /** Longest wait of `set`, `delete`, `deleteTag` and `clear`, in milliseconds. Default 10,000. */
  timeoutMs?: number | undefined
  /**
   * With fewer members in view, this one included, nothing is served from memory and each `get` loads. With more than half of all
   * members, the smaller side of a partition gives no old values once it has noticed the partition. Default 1.
   */
  minMembers?: number | undefined
}

/**
 * A cache that all members of a cluster share. Made by `cache()`. `V` is the type of the values that are put in, and `R` that of those that
 * come out, which JSON has changed: a `Date` is a string.
 */
export interface Cache<V, R = V> {
  /**
   * The value of a key: from memory, from the member that owns the key, or by one load in the whole cluster. Each call gives a copy of
   * its own. Rejects with the error of `load` in the process that loaded, with `ERR_HEARSAY_LOAD` in others that waited for it, with
   * `ERR_HEARSAY_TIMEOUT` after `loadMs`, and with an `AbortError`.
   */
  get(key: string, options?: GetOptions<V>): Promise<R>
  /**
   * Replaces a value. When it resolves, no server gives the old one any more. Rejects with `ERR_HEARSAY_TIMEOUT` if a member has not
   * confirmed it in time (it is told further until it answers or is dead), `ERR_HEARSAY_STOPPED`, `ERR_HEARSAY_CODEC`, an `AbortError`, and
   * with `ERR_HEARSAY_VALUE` for a value that could not be kept: one of over 1 MB as JSON, or over a quarter of the memory.
   */
  set(key: string, value: V, options?: SetOptions): Promise<void>
  /** Deletes values. When it resolves, no server gives them any more. Rejects as `set`. */
  delete(keys: string | readonly string[], options?: CacheWait): Promise<void>
  /** Deletes all values with one of these tags, as `delete` does. */
  deleteTag(tags: string | readonly string[], options?: CacheWait): Promise<void>
  /** Deletes all values, as `delete` does. */
  clear(options?: CacheWait): Promise<void>
  /**
   * The values that the members hold, without loading any, as copies. Meant for tools and tests, as it reads the whole cache. What is
   * written meanwhile, or moves as members come and go, may come twice or not at all; values of over 1 MB are left out. Rejects with
   * `ERR_HEARSAY_TIMEOUT` if a member does not answer.
   */
  entries(options?: {
    /** Only keys that begin with this. */
    prefix?: string | undefined
  }): AsyncGenerator<[key: string, value: Exclude<R, undefined>], undefined>
  /** What this process has done and holds. */
  metrics(): CacheMetrics
  /**
   * Ends the cache in this process; the other members go on without it. Each `get` then loads, and the other calls reject with
   * `ERR_HEARSAY_STOPPED`.
   */
  close(): void
}
