/**
 * A driver for unstorage, and with it for Nitro and Nuxt: what one server stores, all have.
 *
 * @packageDocumentation
 */

import { type AnyCluster, checkedCluster, spreadToAll, untilWhole } from '../anycluster.js'
import type { Cache } from '../cache/types.js'
import { Cluster } from '../cluster.js'
import { performance } from '../common/timers.js'
import { leaveNow } from '../operation/leavenow.js'
import { environmentOptions, nameVariable } from '../options/environment.js'
import type { State } from '../state/state.js'

/** The lifetime of an item in a cache that was given none: a year, so that it stays until it has to make room. */
const LASTING_MS = 31_536_000_000

/** How long `clear` waits until all servers have deleted the items. */
const CLEAR_MS = 500
/** Items for which it waits at a time. */
const TOGETHER = 200

/** Options of {@link hearsayDriver}. */
export interface DriverOptions {
  /** The cluster, or the promise of it. Without one the environment describes it, with `HEARSAY_SEEDS` and the other variables. */
  cluster?: AnyCluster | Promise<AnyCluster> | undefined
  /** Storages of the same name share their items. Default `unstorage`. */
  name?: string | undefined
  /** A cache of `hearsay/cache` to hold the items instead of the shared state: for many items that may be lost. */
  cache?: Cache<unknown> | undefined
}

/** Options of a write. */
export interface ItemOptions {
  /** Seconds until the item ends. */
  ttl?: number | undefined
}

/** What unstorage asks of a driver. */
export interface HearsayDriver {
  /** `hearsay`. */
  name: string
  /** Whether there is an item. */
  hasItem(key: string): Promise<boolean>
  /** The text of an item; null if there is none. */
  getItem(key: string): Promise<string | null>
  /** Stores an item. Resolves when all servers have it, or after half a second. Rejects as `state.set` or, with a cache, its `set`. */
  setItem(key: string, value: string, options?: ItemOptions): Promise<void>
  /** Deletes an item. */
  removeItem(key: string): Promise<void>
  /** The keys that begin with `base`. */
  getKeys(base: string): Promise<string[]>
  /** Deletes the items whose keys begin with `base`. Resolves as `setItem`. */
  clear(base: string): Promise<void>
  /** Tells of changes, whichever server made them, until the returned function is called. Caches tell of none. */
  watch(callback: (event: 'update' | 'remove', key: string) => unknown): Promise<() => void>
}

let own: Promise<Cluster> | undefined

/** The member that this process runs for all storages that were given no cluster. */
function ownCluster(): Promise<Cluster> {
  own ??= Cluster.start(environmentOptions() ?? { bind: '127.0.0.1:0' }).then((cluster) => {
    process.once('exit', () => leaveNow(cluster))
    return cluster.unref()
  }, nameVariable)
  // The next call tries again.
  own.catch(() => {
    own = undefined
  })
  return own
}

/** Makes the `driver` of `createStorage`. */
export function hearsayDriver(options: DriverOptions = {}): HearsayDriver {
  const { name = 'unstorage', cache } = options
  return { name: 'hearsay', ...(cache === undefined ? overState(options.cluster, name) : overCache(cache)) }
}

function overState(given: DriverOptions['cluster'], name: string): Omit<HearsayDriver, 'name'> {
  const cluster = async (): Promise<AnyCluster> => checkedCluster(await (given ?? ownCluster()))
  const open = async (): Promise<State> => {
    const member = await cluster()
    await untilWhole(member)
    return member.namespace(name, { codec: 'json' }).state
  }
  const keys = async (base = ''): Promise<string[]> => [...(await open()).keys({ prefix: base })]
  const remove = async (key: string): Promise<void> => void (await open()).delete(key)
  return {
    hasItem: async (key) => (await open()).has(key),
    getItem: async (key) => ((await open()).get(key) as string | undefined) ?? null,
    async setItem(key, value, { ttl } = {}) {
      const state = await open()
      const { version } = state.set(key, value, ttl ? { ttlMs: Math.ceil(ttl * 1_000) } : {})
      await spreadToAll(await cluster(), state, key, version)
    },
    async removeItem(key) {
      await remove(key)
      await spreadToAll(await cluster(), await open(), key)
    },
    getKeys: keys,
    async clear(base) {
      const all = await keys(base)
      await Promise.all(all.map(remove))
      const [members, state] = [await cluster(), await open()]
      const end = performance.now() + CLEAR_MS
      for (let from = 0; from < all.length && performance.now() < end; from += TOGETHER) {
        await Promise.all(all.slice(from, from + TOGETHER).map((key) => spreadToAll(members, state, key)))
      }
    },
    async watch(callback) {
      const end = new AbortController()
      const changes = (await open()).watch('', { signal: end.signal })
      const tell = async (): Promise<void> => {
        for await (const { type, key } of changes) callback(type === 'set' ? 'update' : 'remove', key)
      }
      // It ends with the cluster, or by the returned function.
      tell().catch(() => {})
      return () => end.abort()
    },
  }
}

function overCache(cache: Cache<unknown>): Omit<HearsayDriver, 'name'> {
  const getItem = async (key: string): Promise<string | null> =>
    ((await cache.get(key)) as string | undefined) ?? null
  const getKeys = async (base = ''): Promise<string[]> => {
    const keys: string[] = []
    for await (const [key] of cache.entries({ prefix: base })) keys.push(key)
    return keys
  }
  return {
    getItem,
    getKeys,
    hasItem: async (key) => (await getItem(key)) !== null,
    setItem: (key, value, { ttl } = {}) =>
      cache.set(key, value, { ttlMs: ttl ? Math.ceil(ttl * 1_000) : LASTING_MS }),
    removeItem: (key) => cache.delete(key),
    clear: async (base) => cache.delete(await getKeys(base)),
    watch: async () => () => {},
  }
}

export default hearsayDriver
