/**
 * A cache that all members of a cluster share: a value is loaded once in the whole cluster, read from memory, and gone everywhere when
 * `delete` resolves.
 *
 * @packageDocumentation
 */

import { checkedCluster } from '../any-cluster.js'
import { attachedTo } from '../common/attached.js'
import { VIEWS } from '../common/codec.js'
import { HearsayError } from '../common/errors.js'
import type { FromJson } from '../common/json.js'
import { ClusterCache } from './cache.js'
import { checkName } from './check.js'
import { Clock } from './clock.js'
import { nameOf } from './names.js'
import type { Cache, CacheCluster, CacheOptions, Load } from './types.js'

export type { CacheMetrics } from '../common/attached.js'
export type { FromJson } from '../common/json.js'
export { type KeyvEntry, KeyvStore } from './keyv.js'
export { type NextCacheParts, type NextEntry, type NextUseCacheHandler, nextUseCacheHandler } from './next.js'
export type {
  Cache,
  CacheCluster,
  CacheOptions,
  CacheWait,
  GetOptions,
  Load,
  Loading,
  SetOptions,
} from './types.js'

/** Takes anything if JSON changes values of this type, else nothing. */
type IfChanged<V> = [V, FromJson<V>] extends [FromJson<V>, V] ? never : unknown

/**
 * Opens a cache. Members that open one of the same name share its values. The name has 1 to 32 characters. If the process has opened it
 * already, this gives the same cache, until `close`; then options may be left out. Throws `ERR_HEARSAY_OPTION`, and `ERR_HEARSAY_ARGUMENT`
 * if it is open with other options.
 *
 * `load` gives the value of a key that no member holds. Without it, `get` resolves with undefined then.
 */
export function cache<V>(
  cluster: CacheCluster,
  name: string,
  options: CacheOptions & { load: Load<V> } & IfChanged<V>,
): Cache<V, FromJson<V>>
export function cache<V>(
  cluster: CacheCluster,
  name: string,
  options: CacheOptions & { load: Load<V> },
): Cache<V>
export function cache<V = unknown>(
  cluster: CacheCluster & IfChanged<V>,
  name: string,
  options?: CacheOptions,
): Cache<V | undefined, FromJson<V> | undefined>
export function cache<V = unknown>(
  cluster: CacheCluster,
  name: string,
  options?: CacheOptions,
): Cache<V | undefined>
export function cache(cluster: CacheCluster, name: string, options: Options = {}): Cache<unknown> {
  // The name of a namespace has up to 64 bytes, and that of a cache up to 96.
  const space = checkedCluster(cluster).namespace(`cache/${nameOf(checkName(name), 58)}`, { codec: VIEWS })
  const opened = attachedTo(cluster).find((part) => part.name === name)
  if (opened === undefined) return new ClusterCache(name, cluster, space, new Clock(), options)
  const text = `the cache '${name}' is open already in this process`
  if (!(opened instanceof ClusterCache)) throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
  const other = differing(options ?? {}, opened.options)
  if (other === undefined) return opened
  const remedy = 'open it once with its options, and then by its name alone'
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${text}, with another '${other}': ${remedy}`)
}

type Options = CacheOptions & { load?: Load<unknown> }

/** The name of an option that is not the same in both; undefined if none were given, or all are the same. */
function differing(requested: Options, opened: Options): string | undefined {
  const names = Object.keys(requested) as (keyof Options)[]
  if (names.length === 0) return undefined
  return [...names, ...(Object.keys(opened) as (keyof Options)[])].find(
    (name) => requested[name] !== opened[name],
  )
}
