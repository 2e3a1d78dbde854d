// Each known difference is named here. Those that users notice are also in
// docs/integrations/keyv.md and unstorage.md.
import test from 'ava'
import { Keyv as InstalledKeyv } from 'keyv'
import { Keyv as Keyv5 } from 'keyv5'
import { createStorage } from 'unstorage'
import { type Cache, cache, KeyvStore } from '../../../ts/cache/index.ts'
import { hearsayDriver } from '../../../ts/integrations/unstorage.ts'
import type { TestCluster } from '../../../ts/testing.ts'
import { createSteadyCluster } from '../../support/steady.ts'
import { until } from '../../support/until.ts'
import {
  type Application,
  type Call,
  compare,
  MICROTASKS,
  type Pick,
  SERVERS,
  several,
  type Untyped,
} from './compare.ts'

const HOUR_MS = 3_600_000
const VALUES = ['text', '', 0, 1.5, false, null, { list: [1, { a: 'ü' }] }, new Date(5), 'cut \ud83d', '\0']

let tc: TestCluster
let caches: Cache<unknown>[]

/** Whether all members agree on the owners of keys: each can read what any has just written. */
async function haveCachesOpened(): Promise<boolean> {
  const keys = Array.from({ length: 30 }, (_, i) => `key ${i}`)
  for (const [value, writer] of caches.entries()) {
    await Promise.all(keys.map((key) => writer.set(key, value)))
    const found = await Promise.all(caches.flatMap((reader) => keys.map((key) => reader.get(key))))
    if (found.some((one) => one !== value)) return false
  }
  return true
}

test.before(async () => {
  tc = await createSteadyCluster(3)
  caches = tc.clusters.map((cluster) => cache(cluster, 'items', { timeoutMs: 60_000 }))
  // Difference: while a server opens its cache, a new value can be lost, and calls can be reordered.
  await until(haveCachesOpened)
})
test.after.always(() => tc[Symbol.asyncDispose]())

/** Difference: a scan is no snapshot, and has no order. So it is the only call of its tick, and is sorted. */
const drawScanOr = (pick: Pick, scan: Call, calls: Call[]): Call[] => pick(calls, calls, calls, calls, [scan])

/** `instances` has one Keyv for each server and namespace. */
function keyvApplication(instances: Untyped[][], isListed: (key: string) => boolean): Application {
  const errors: string[] = []
  for (const keyv of new Set(instances.flat()))
    keyv.on('error', (error: unknown) => errors.push(String(error)))
  return {
    async perform(server, [name, namespace, ...args]) {
      const keyv = instances[server]?.[namespace]
      if (name !== 'iterator') return keyv[name](...args)
      const entries: [string, unknown][] = []
      for await (const [key, value] of keyv.iterator()) if (isListed(key)) entries.push([String(key), value])
      return entries.sort(([a], [b]) => (a < b ? -1 : 1))
    },
    observe: async () => errors.splice(0),
  }
}

for (const [name, Keyv] of Object.entries<Untyped>({ keyv: InstalledKeyv, keyv5: Keyv5 })) {
  const version = 'useKeyPrefix' in Keyv.prototype ? 5 : 6
  test.serial(`${name} behaves as with its memory store`, (t) =>
    compare(t, 12, async (pick) => {
      const namespaces = pick<(string | undefined)[]>(['users', 'users2'], ['users', 'users2'], [undefined])
      const useKeyPrefix = version === 6 || (namespaces.length > 1 && pick(true, true, false))
      const ttl = pick<unknown>(undefined, HOUR_MS, `${HOUR_MS}`)
      const create = (store: () => unknown) =>
        namespaces.map((namespace) => new Keyv({ store: store(), namespace, ttl, useKeyPrefix }))
      const memory = create(() => new Map())
      await caches[0]?.clear()
      const instances = caches.map((shared) => create(() => new KeyvStore(shared)))
      // keyv 5 itself throws for a number if it adds the prefix.
      const number = version === 5 && useKeyPrefix ? '42' : 42
      const keys = ['a', 'a', 'b:c', pick<unknown>('', number, 'ключ', 'x'.repeat(2_000), 'cut \ud83d', '\0')]
      // Difference: `iterator` skips the keys that are hashed.
      const isListed = (key: unknown) => typeof key !== 'string' || (key.length < 256 && key.isWellFormed())
      const drawEntry = () => ({
        key: pick(...keys),
        value: pick<unknown>(...VALUES, Buffer.from('bytes'), undefined),
        ttl: pick(undefined, undefined, 0, HOUR_MS + 0.5, 10 * 8_760 * HOUR_MS, Number.POSITIVE_INFINITY),
      })
      const drawCall = (): Call => {
        const [namespace, { key, value, ttl }] = [pick(0, 0, namespaces.length - 1), drawEntry()]
        const list = Array.from({ length: pick(0, 1, 2, 3) }, () => pick(...keys))
        return pick<Call>(
          ['set', namespace, key, value, ttl],
          ['set', namespace, key, value],
          ['get', namespace, key],
          [pick('get', 'has', 'delete'), namespace, key],
          [pick('getMany', 'hasMany'), namespace, list],
          pick<Call>(
            ['setMany', namespace, [drawEntry(), drawEntry()]],
            // Difference: with keyv 5, `deleteMany` reports whether any key existed, and not whether all did.
            ['deleteMany', namespace, version === 5 ? [key] : list],
          ),
        )
      }
      return {
        options: { namespaces, useKeyPrefix, ttl },
        host: keyvApplication(
          SERVERS.map(() => memory),
          isListed,
        ),
        hearsay: keyvApplication(instances, isListed),
        drawTick() {
          // keyv awaits its hooks and serializer a varying number of times, which reorders calls with any store.
          const calls = several(pick, drawCall).flatMap((call) => [call, MICROTASKS])
          // Difference: reads can return old values until `clear` resolves. So it is the last call of its tick.
          if (pick(true, false, false, false, false)) calls.push(['clear', pick(0, namespaces.length - 1)])
          // Difference: without `useKeyPrefix`, the iterator of keyv 5 yields keys with their namespace.
          return useKeyPrefix || namespaces.length === 1 ? drawScanOr(pick, ['iterator', 0], calls) : calls
        },
      }
    }),
  )
}

const UNSTORAGE_KEYS = ['a/b', 'a:b:c', 'ab?query', 'ключ', `a:${'x'.repeat(2_000)}`, 'cut \ud83d', 'nul\0']

function unstorageApplication(storages: Untyped[]): Application {
  return {
    async perform(server, [name, ...args]) {
      const result = await storages[server][name](...args)
      return name === 'getKeys' ? result.sort() : result
    },
  }
}

function drawUnstorageTick(pick: Pick, keys: string[], base: string): Call[] {
  const drawCall = (): Call => {
    const [key, other, value] = [pick(...keys), pick(...keys), pick<unknown>(...VALUES, undefined)]
    // Difference: the memory driver ignores TTLs. So none expires here.
    const options = pick(undefined, undefined, { ttl: pick<unknown>(3_600.5, '3600', 0, '0', null, 1 / 0) })
    return pick<Call>(
      ['setItem', key, value, options],
      ['setItem', key, value],
      ['getItem', key],
      [pick('getItem', 'hasItem', 'getMeta'), key],
      ['removeItem', key, pick(undefined, { removeMeta: false })],
      pick<Call>(
        ['getItems', [key, other]],
        [
          'setItems',
          [
            { key, value },
            { key: other, value: 1, options },
          ],
        ],
      ),
      pick<Call>(['setMeta', key, { tag: 1 }], ['clear', pick(undefined, base, `${base}a`)]),
      // Difference: a raw value is a string or bytes, and must be read raw. The memory driver keeps any object.
      pick<Call>(
        ['setItemRaw', `${base}raw`, pick<unknown>('text', Buffer.of(0, 255))],
        ['getItemRaw', `${base}raw`],
      ),
    )
  }
  const scan: Call = ['getKeys', pick(undefined, base, `${base}a`), pick(undefined, { maxDepth: 1 })]
  return drawScanOr(pick, scan, several(pick, drawCall))
}

/** Mounts a driver, or the memory driver, at `base`. */
function storageAt(base: string, driver: Untyped = createStorage().getMount().driver) {
  return base === '' ? createStorage({ driver }) : createStorage().mount(base, driver)
}

/** Applies a storage's events to a copy of its items, as an application's own cache would. */
async function mirrorOf(storage: Untyped): Promise<Map<string, unknown>> {
  const items = new Map<string, unknown>()
  await storage.watch(async (event: string, key: string) => {
    const value = await storage.getItemRaw(key)
    if (event === 'remove') items.delete(key)
    else items.set(key, value)
  })
  return items
}

test.serial('unstorage on the shared state behaves as with its memory driver', (t) =>
  compare(t, 8, async (pick, seed) => {
    const [base, ttl] = [pick('', 'shared:'), pick<Untyped>(undefined, 3_600, '3600')]
    const keys = ['a', 'a', pick(...UNSTORAGE_KEYS), pick(...UNSTORAGE_KEYS)].map((key) => base + key)
    const memory = storageAt(base)
    const storages = tc.clusters.map((cluster) =>
      storageAt(base, hearsayDriver({ cluster, name: `s${seed}`, ttl })),
    )
    // Difference: `watch` reports the changes of items, also by `clear` and from other servers, and not the calls.
    // So the watchers are compared with the memory driver's items.
    const mirrors = await Promise.all(storages.map(mirrorOf))
    let ticks = 0
    const { driver } = memory.getMount(base)
    const snapshot = async () => {
      const stored = await driver.getKeys('', {})
      return Object.fromEntries(
        await Promise.all(
          stored.map(async (key) => [base + key, await memory.getItemRaw(base + key)] as const),
        ),
      )
    }
    return {
      options: { base, ttl },
      host: {
        ...unstorageApplication(SERVERS.map(() => memory)),
        observe: async () => Array(3).fill(await snapshot()),
      },
      hearsay: {
        ...unstorageApplication(storages),
        async observe(server) {
          // Watchers report changes in order, so they are up to date once they have this one.
          const [key, value] = [`${base}end`, `tick ${++ticks}`]
          await storages[server]?.setItem(key, value)
          await until(() => mirrors.every((items) => items.get(key) === value), { everyMs: 1 })
          for (const items of mirrors) items.delete(key)
          await storages[server]?.removeItem(key)
          return mirrors.map((items) => Object.fromEntries(items))
        },
        close: () => Promise.all(storages.map((storage) => storage.dispose())),
      },
      drawTick: () => drawUnstorageTick(pick, keys, base),
    }
  }),
)

test.serial('unstorage on a cache behaves as with its memory driver', (t) =>
  compare(t, 8, async (pick, seed) => {
    const base = pick('', 'shared:')
    const keys = ['a', 'a', pick(...UNSTORAGE_KEYS), pick(...UNSTORAGE_KEYS)].map((key) => base + key)
    const memory = storageAt(base)
    await caches[0]?.clear()
    const drivers = caches.map((shared) => hearsayDriver({ cache: seed % 2 ? shared : async () => shared }))
    return {
      options: { base },
      host: unstorageApplication(SERVERS.map(() => memory)),
      hearsay: unstorageApplication(drivers.map((driver) => storageAt(base, driver))),
      drawTick: () => drawUnstorageTick(pick, keys, base),
    }
  }),
)
