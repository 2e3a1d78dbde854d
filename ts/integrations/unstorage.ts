/**
 * An unstorage driver that shares items between all servers, also for Nitro and Nuxt.
 *
 * @packageDocumentation
 */

import { shortenTombstones } from '../addon/natives.ts'
import {
  type AnyCluster,
  type ClusterSource,
  checkedCluster,
  replicationTimeoutMs,
  spreadToAll,
  untilSyncEnds,
  untilSynced,
} from '../any-cluster.ts'
import type { Cache } from '../cache/types.ts'
import { fitsUtf8, knownOptions } from '../common/check.ts'
import { throwLater } from '../common/errors.ts'
import { performance } from '../common/timers.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { FirstUse, isNextBuild } from '../first-use.ts'
import { fallbacksOf } from '../internals.ts'
import { processMember } from '../lazy-cluster.ts'
import { Inbound } from '../messages/inbound.ts'
import type { Quota } from '../namespace.ts'
import type { State } from '../state/state.ts'
import { SPACES } from '../state/watchers.ts'
import { hostNumber } from './common/host-number.ts'
import { inMemoryDriver } from './unstorage/in-memory.ts'
import {
  fullKeyOf,
  isShortened,
  isStored,
  type StoredItem,
  shortenKey,
  storedPrefixOf,
  textOf,
  toStored,
} from './unstorage/long-keys.ts'

/**
 * TTL of an item that is stored in a cache without a TTL. It is a year, so the item stays until it is
 * evicted.
 */
const DEFAULT_TTL_MS = 31_536_000_000
/** Maximum length of a key in the shared state, in bytes, including the namespace prefix. */
const STATE_KEY_BYTES_MAX = 512
/** Maximum length of a key in a cache, in characters. */
const CACHE_KEY_LENGTH_MAX = 1_024

/** Number of deletes whose replication `clear` awaits concurrently. */
const CLEAR_BATCH_SIZE = 200

/** Options of {@link hearsayDriver}. */
export interface DriverOptions {
  /** The cluster, a promise of it, or a function that starts it. Default: the member of `lazyCluster`. */
  cluster?: ClusterSource | Promise<AnyCluster> | undefined
  /** Storages with the same name share their items. Default `unstorage`. */
  name?: string | undefined
  /**
   * Stores the items in this `hearsay/cache` instead of the shared state. Use it for many items that may be
   * evicted. A function is called at each use.
   */
  cache?: Cache<unknown> | (() => Cache<unknown> | Promise<Cache<unknown>>) | undefined
  /** Limits what the items add to the shared state; a cache has `maxBytes` instead. Default: no limit. */
  quota?: Quota | undefined
  /** TTL in seconds of items that are stored without one. Default: none. */
  ttl?: number | undefined
}

/** Options of a write. */
export interface ItemOptions {
  /** The item's TTL in seconds; 0 or `null` means none. In a cache it is capped at a year. */
  ttl?: number | null | undefined
}

/** The driver interface of unstorage. */
export interface HearsayDriver {
  /** Always `hearsay`. */
  name: string
  /** Resolves to whether the item exists. */
  hasItem(key: string): Promise<boolean>
  /** Reads an item as a string; `null` if there is none. */
  getItem(key: string): Promise<string | null>
  /**
   * Stores an item, and resolves when all servers have it or after a timeout (half a second on a LAN).
   *
   * @throws The errors of `state.set`, or of the cache's `set`.
   */
  setItem(key: string, value: string, options?: ItemOptions): Promise<void>
  /** Deletes an item. */
  removeItem(key: string): Promise<void>
  /** Lists the keys that start with `base`. */
  getKeys(base: string): Promise<string[]>
  /** Deletes the items whose keys start with `base`, and waits like `setItem`. */
  clear(base: string): Promise<void>
  /**
   * Reports changes from any server until you call the returned function. With a cache, it reports nothing.
   */
  watch(callback: (event: 'update' | 'remove', key: string) => unknown): Promise<() => void>
  /** Stops all watchers. The items stay, and the cluster keeps running. */
  dispose(): void
}

/**
 * Creates an unstorage driver that shares items between all servers.
 *
 * Keys can have any length. A raw value must be a string or bytes, and must be read with `getItemRaw`. An
 * undecodable value reads as missing, and is counted in `metrics().malformed`.
 *
 * @throws `ERR_HEARSAY_OPTION` for an unknown option, or if `ttl` is negative or not numeric.
 * @example
 * ```ts
 * import { hearsayDriver } from 'hearsay/unstorage'
 * import { createStorage } from 'unstorage'
 *
 * const storage = createStorage({ driver: hearsayDriver({ cluster, quota: { bytesMax: 100_000_000 } }) })
 * await storage.setItem('flags:beta', true)
 * ```
 */
export function hearsayDriver(options: DriverOptions = {}): HearsayDriver {
  // Nitro passes a mount's whole configuration, including the name of the driver.
  const { cache, cluster } = knownOptions<DriverOptions & { driver?: unknown }>(
    options,
    ['cluster', 'name', 'cache', 'quota', 'ttl', 'driver'],
    { base: 'name?' },
  )
  ttlMsOf(options.ttl, TTL_MAX_MS)
  const given = cache ?? cluster
  if (isNextBuild() && (given === undefined || typeof given === 'function'))
    return { name: 'hearsay', ...inMemoryDriver() }
  return { name: 'hearsay', ...(cache === undefined ? stateDriver(options) : cacheDriver(cache, options)) }
}

/** Access to the items in the shared state. Read values through `inbound`, which validates them. */
interface ItemStore {
  state: State
  inbound: Inbound
}

/** Converts a TTL in seconds. As in the Redis driver, 0 means none. */
const ttlMsOf = (ttl: unknown, maxMs: number): number | undefined =>
  Math.min(Math.ceil(hostNumber(ttl === false ? 0 : (ttl ?? 0), 'ttl') * 1_000), maxMs) || undefined

/** Returns an item's TTL in seconds. Unlike a missing one, `null` overrides the driver's default. */
const ttlOf = (item: ItemOptions | undefined, driver: DriverOptions): unknown =>
  item?.ttl === undefined ? driver.ttl : item.ttl

function stateDriver(options: DriverOptions): Omit<HearsayDriver, 'name'> {
  const { cluster: provided, name = 'unstorage', quota } = options
  const keyBytesMax = STATE_KEY_BYTES_MAX - Buffer.byteLength(`${SPACES}${name}\0`)
  const storedKeyOf = (key: string): string => (fitsUtf8(key, keyBytesMax) ? key : shortenKey(key))
  const watchers = new Set<AbortController>()
  let configured: AnyCluster | undefined
  const lazy = typeof provided === 'function' ? new FirstUse(provided, (started) => started) : undefined
  const cluster = async (): Promise<AnyCluster> =>
    lazy?.use((started) => started) ??
    checkedCluster(await ((provided as AnyCluster | undefined) ?? processMember()))
  const open = async (waitForState = untilSynced): Promise<ItemStore> => {
    const member = await cluster()
    await waitForState(member)
    const space = member.namespace(name, { codec: 'json', quota: member === configured ? undefined : quota })
    if (member !== configured) shortenTombstones(member, name)
    configured = member
    return { state: space.state, inbound: new Inbound(space) }
  }
  const keysIn = ({ state, inbound }: ItemStore, base = ''): string[] =>
    state
      .keys({ prefix: storedPrefixOf(base) })
      .map((stored) => (isShortened(stored) ? fullKeyOf(stored, inbound.get(stored, isStored)) : stored))
      .filter((key) => key.startsWith(base))
  return {
    hasItem: async (key) => (await open()).inbound.get(storedKeyOf(key), isStored) !== undefined,
    async getItem(key) {
      const stored = storedKeyOf(key)
      return textOf(stored, (await open()).inbound.get(stored, isStored))
    },
    async setItem(key, value, item) {
      const [{ state }, stored] = [await open(), storedKeyOf(key)]
      const ttlMs = ttlMsOf(ttlOf(item, options), TTL_MAX_MS)
      const { version } = state.set(stored, toStored(stored, key, value), { ttlMs })
      await spreadToAll(await cluster(), state, stored, version)
    },
    async removeItem(key) {
      const [{ state }, stored] = [await open(), storedKeyOf(key)]
      state.delete(stored)
      await spreadToAll(await cluster(), state, stored)
    },
    getKeys: async (base) => keysIn(await open(), base),
    async clear(base) {
      // All calls await only `open` before they take effect, which keeps them in order.
      const items = await open()
      const { state } = items
      const all = keysIn(items, base).map(storedKeyOf)
      for (const key of all) state.delete(key)
      const member = await cluster()
      const end = performance.now() + replicationTimeoutMs(member)
      for (let from = 0; from < all.length; from += CLEAR_BATCH_SIZE) {
        if (performance.now() >= end) return fallbacksOf(member).record('replication')
        await Promise.all(
          all.slice(from, from + CLEAR_BATCH_SIZE).map((key) => spreadToAll(member, state, key)),
        )
      }
    },
    async watch(callback) {
      const end = new AbortController()
      watchers.add(end)
      // `reportChanges` handles the callback's errors, so a rejection only means that the watch has stopped.
      const report = (items: ItemStore): void =>
        void reportChanges(items, callback, end.signal).catch(() => {})
      report(await open(untilSyncEnds))
      let watched = lazy?.opened
      const stopListening = end.signal.aborted
        ? undefined
        : lazy?.listen((member) => {
            if (member !== watched) open(untilSyncEnds).then(report, () => {})
            watched = member
            return () => {}
          }, false)
      end.signal.addEventListener('abort', () => stopListening?.())
      return () => {
        watchers.delete(end)
        end.abort()
      }
    },
    dispose() {
      for (const end of watchers) end.abort()
      watchers.clear()
    },
  }
}

/**
 * Reports changes until the cluster stops or the signal is aborted. An error in the callback becomes an
 * uncaught exception.
 */
async function reportChanges(
  { state, inbound }: ItemStore,
  callback: Parameters<HearsayDriver['watch']>[0],
  signal: AbortSignal,
): Promise<void> {
  // Long keys are stored in shortened form, with the full key inside the value. Remember the full keys,
  // because a delete event has no value.
  const fullKeys = new Map(
    state
      .keys()
      .filter(isShortened)
      .map((stored) => [stored, fullKeyOf(stored, inbound.get(stored, isStored))]),
  )
  const report = (stored: string, value: StoredItem | undefined): void => {
    if (signal.aborted) return
    const key = fullKeys.get(stored) ?? fullKeyOf(stored, value)
    if (value === undefined) fullKeys.delete(stored)
    else if (key !== stored) fullKeys.set(stored, key)
    try {
      callback(value === undefined ? 'remove' : 'update', key)
    } catch (error) {
      throwLater(error)
    }
  }
  await inbound.watch('', isStored, report, { signal })
}

function cacheDriver(
  source: NonNullable<DriverOptions['cache']>,
  options: DriverOptions,
): Omit<HearsayDriver, 'name'> {
  const cache = async (): Promise<Cache<unknown>> => (typeof source === 'function' ? source() : source)
  const storedKeyOf = (key: string): string =>
    key.length <= CACHE_KEY_LENGTH_MAX && key.isWellFormed() ? key : shortenKey(key)
  const getItem = async (key: string): Promise<string | null> => {
    const stored = storedKeyOf(key)
    return textOf(stored, await (await cache()).get(stored))
  }
  const getKeys = async (base = ''): Promise<string[]> => {
    const keys: string[] = []
    for await (const [stored, value] of (await cache()).entries({ prefix: storedPrefixOf(base) }))
      keys.push(fullKeyOf(stored, value))
    return keys.filter((key) => key.startsWith(base))
  }
  return {
    getItem,
    getKeys,
    hasItem: async (key) => (await getItem(key)) !== null,
    async setItem(key, value, item) {
      const stored = storedKeyOf(key)
      return (await cache()).set(stored, toStored(stored, key, value), {
        ttlMs: ttlMsOf(ttlOf(item, options), DEFAULT_TTL_MS) ?? DEFAULT_TTL_MS,
      })
    },
    removeItem: async (key) => (await cache()).delete(storedKeyOf(key)),
    async clear(base) {
      const opened = await cache()
      // unstorage only ever clears a whole mount. A scan would also delete the items that are set meanwhile.
      return base ? opened.delete((await getKeys(base)).map(storedKeyOf)) : opened.clear()
    },
    watch: async () => () => {},
    dispose() {},
  }
}

export default hearsayDriver
