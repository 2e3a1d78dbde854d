/**
 * A distributed in-memory cache with cluster-wide invalidation and stampede protection.
 *
 * @packageDocumentation
 */

import { checkedCluster } from '../any-cluster.ts'
import { attachedCaches } from '../common/attached.ts'
import { notPromise } from '../common/check.ts'
import { Clock } from '../common/clock.ts'
import { ZERO_COPY_CODEC } from '../common/codec.ts'
import { HearsayError } from '../common/errors.ts'
import { nameOf } from '../common/hashed-names.ts'
import type { FromJson } from '../common/json.ts'
import { internalsOf } from '../internals.ts'
import { ClusterCache } from './cache.ts'
import { checkName } from './check.ts'
import type { Cache, CacheCluster, CacheOptions, Load } from './types.ts'

export type { CacheMetrics } from '../common/cache-metrics.ts'
export type { FromJson } from '../common/json.ts'
export { type KeyvEntry, KeyvStore } from './keyv.ts'
export {
  type NextCacheParts,
  type NextEntry,
  type NextUseCacheHandler,
  nextUseCacheHandler,
} from './next/use-cache.ts'
export type {
  Cache,
  CacheCluster,
  CacheOptions,
  CacheWait,
  GetOptions,
  Load,
  Loading,
  SetOptions,
} from './types.ts'

/** `unknown` if a JSON round trip changes this type, otherwise `never`. */
type IfChangedByJson<V> = [V, FromJson<V>] extends [FromJson<V>, V] ? never : unknown

/**
 * Like `IfChangedByJson`, but also accepts an unknown type. The compiler checks an overload once before it
 * infers `V` from a `load` with untyped parameters, and would otherwise skip the overload.
 */
type IfLoadChangedByJson<V> = [unknown] extends [V] ? unknown : IfChangedByJson<V>

/**
 * Opens a distributed cache, shared by all members that open the same name.
 *
 * A missing value is loaded once for the whole cluster, which prevents a stampede. Without `load`, `get`
 * resolves to `undefined` instead. Values are stored as JSON. `name` has 1 to 32 characters. Opening it again
 * in this process returns the same cache, and needs no options.
 *
 * A key has 1 to 1,024 characters. A loaded value that exceeds the size limit of `set` is not shared, so each
 * process loads it. Keep `limits.valueBytesMax` at 1 MiB or more, so that members can exchange large values.
 *
 * @throws `ERR_HEARSAY_OPTION`, or `ERR_HEARSAY_ARGUMENT` if the cache is already open with different
 * options.
 * @example
 * ```ts
 * import { cache } from 'hearsay/cache'
 *
 * const users = cache(cluster, 'users', { ttlMs: 60_000, load: (id) => findUser(id) })
 * const user = await users.get('42')
 * await users.delete('42') // invalidates the value on every member
 * ```
 */
export function cache<V>(
  cluster: CacheCluster,
  name: string,
  options: CacheOptions & { load: Load<V> } & IfLoadChangedByJson<V>,
): Cache<V, FromJson<V>>
export function cache<V>(
  cluster: CacheCluster,
  name: string,
  options: CacheOptions & { load: Load<V> },
): Cache<V>
export function cache<V = unknown>(
  cluster: CacheCluster & IfChangedByJson<V>,
  name: string,
  options?: CacheOptions,
): Cache<V | undefined, FromJson<V> | undefined>
export function cache<V = unknown>(
  cluster: CacheCluster,
  name: string,
  options?: CacheOptions,
): Cache<V | undefined>
export function cache(cluster: CacheCluster, name: string, options: Options = {}): Cache<unknown> {
  // Hash a long cache name, because its 32 characters can take 96 bytes and a namespace name has at most 64.
  const space = checkedCluster(cluster).namespace(`cache/${nameOf(checkName(name), 58)}`, {
    codec: ZERO_COPY_CODEC,
  })
  const opened = attachedCaches(cluster).find((part) => part.name === name)
  if (opened === undefined)
    return new ClusterCache(name, cluster, space, internalsOf(cluster).cacheClock ?? new Clock(), options)
  const text = `the cache '${name}' is already open in this process`
  if (!(opened instanceof ClusterCache)) throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
  const isOtherCopy = Object.getPrototypeOf(opened) !== ClusterCache.prototype
  const other = findDifferingOption(notPromise(options) ?? {}, opened.options, isOtherCopy)
  if (other === undefined) return opened
  const remedy = 'open it once with its options, and then by its name alone'
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${text}, with a different '${other}': ${remedy}`)
}

type Options = CacheOptions & { load?: Load<unknown> }

/**
 * Returns the name of an option that differs from those of the open cache. Returns undefined if all match, or
 * if no options were requested.
 */
function findDifferingOption(requested: Options, opened: Options, isOtherCopy: boolean): string | undefined {
  const names = Object.keys(requested) as (keyof Options)[]
  if (names.length === 0) return undefined
  // If another bundled copy of hearsay opened the cache, functions and objects such as `load` are never
  // identical. Compare only their presence then.
  const comparable = (value: unknown): unknown => (isOtherCopy && Object(value) === value ? Object : value)
  return [...names, ...(Object.keys(opened) as (keyof Options)[])].find(
    (name) => comparable(requested[name]) !== comparable(opened[name]),
  )
}
