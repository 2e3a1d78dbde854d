import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { createStorage, type Storage } from 'unstorage'
import { type Cache, cache } from '../../ts/cache/index.ts'
import { Cluster } from '../../ts/index.ts'
import { type DriverOptions, hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** The driver options for each kind of backing store. */
const PLACES: Readonly<Record<string, (cluster: Cluster) => DriverOptions>> = {
  'the shared state': (cluster) => ({ cluster }),
  'a cluster that still starts': (cluster) => ({ cluster: Promise.resolve(cluster) }),
  'a cache': (cluster) => ({ cache: cache(cluster, 'storage') as Cache<unknown> }),
}

for (const [place, options] of Object.entries(PLACES)) {
  test(`items written on one server are visible on all: ${place}`, async (t) => {
    await using tc = await createSteadyCluster(3)
    const all = tc.clusters.map((cluster) => createStorage({ driver: hearsayDriver(options(cluster)) }))
    const [a, b, c] = all as [Storage, Storage, Storage]
    await a.setItem('users:1', { name: 'Ann' })
    await b.setItem('users:2', 'Bob')
    await c.setItem('pages:home', 7)
    await a.setItemRaw('bytes', Buffer.from([0, 255, 10]))
    for (const storage of all) {
      t.deepEqual(await storage.getItem('users:1'), { name: 'Ann' })
      t.deepEqual((await storage.getKeys()).sort(), ['bytes', 'pages:home', 'users:1', 'users:2'])
      t.deepEqual((await storage.getKeys('users')).sort(), ['users:1', 'users:2'])
      t.true(await storage.hasItem('pages:home'))
      t.is(await storage.getItem('users:3'), null)
      t.deepEqual(Buffer.from((await storage.getItemRaw('bytes')) as Uint8Array), Buffer.from([0, 255, 10]))
    }
    await b.removeItem('pages:home')
    t.deepEqual(await Promise.all(all.map((storage) => storage.hasItem('pages:home'))), [false, false, false])
    t.is((await a.getKeys()).length, 3)
    await c.clear()
    t.deepEqual(await Promise.all(all.map((storage) => storage.getKeys())), [[], [], []])
    await a.setItem('short', 1, { ttl: 0.05 })
    await until(async () => !(await b.hasItem('short')))
    t.is(await b.getItem('short'), null)
  })
}

staggerTests()

test('watch() reports the changes of other servers until it is stopped', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters.map((cluster) => createStorage({ driver: hearsayDriver({ cluster }) })) as [
    Storage,
    Storage,
  ]
  const received: string[] = []
  const end = await b.watch((event, key) => void received.push(`${event} ${key}`))
  await a.setItem('x', 1)
  await a.removeItem('x')
  await until(() => received.length >= 2)
  t.deepEqual(received, ['update x', 'remove x'])
  await end()
  await a.setItem('y', 1)
  t.is(await b.getItem('y'), 1)
  t.is(received.length, 2)
})

for (const [place, options] of Object.entries(PLACES)) {
  test(`keys and TTLs of any length work: ${place}`, async (t) => {
    await using tc = await createSteadyCluster(1)
    const driver = hearsayDriver(options(tc.clusters[0] as Cluster))
    const storage = createStorage({ driver })
    const base = `pages:${'a'.repeat(57)}${'😀'.repeat(600)}`
    const keys = [`${base}:1`, `${base}:2`, `${base}x:1`]
    for (const [n, key] of keys.entries()) await storage.setItem(key, n, { ttl: 1e12 })
    t.deepEqual(await Promise.all(keys.map((key) => storage.getItem(key))), [0, 1, 2])
    t.deepEqual((await storage.getKeys('pages')).sort(), keys)
    t.deepEqual((await storage.getKeys(base)).sort(), keys.slice(0, 2))
    await storage.removeItem(`${base}:1`)
    t.false(await storage.hasItem(`${base}:1`))
    await driver.clear(`${base}:`)
    t.deepEqual(await storage.getKeys(), keys.slice(2))
  })
}

test('a key within the limit is stored unchanged, and the quota and default TTL apply', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const driver = hearsayDriver({ cluster, quota: { entriesMax: 2 }, ttl: 0.05 })
  const [fits, over] = ['k'.repeat(486), 'k'.repeat(487)]
  for (const key of [fits, over]) await driver.setItem(key, 'text', { ttl: 600 })
  t.is(cluster.namespace('unstorage').state.get(fits), 'text')
  await t.throwsAsync(driver.setItem('third', '3'), { code: 'ERR_HEARSAY_QUOTA' })
  await driver.setItem(over, 'brief')
  await until(async () => !(await driver.hasItem(over)))
})

test('an item with a TTL of null or 0 does not get the default TTL', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const ttls: unknown[] = []
  const recorder = {
    set: async (_key: string, _value: unknown, { ttlMs }: { ttlMs: number }) => ttls.push(ttlMs),
  }
  const { state } = cluster.namespace('unstorage')
  for (const ttl of [null, 0, undefined] as never[]) {
    await hearsayDriver({ cluster, ttl: 3_600 }).setItem('key', 'text', { ttl })
    t.is(Number.isFinite(state.ttlMs('key')), ttl === undefined)
    await hearsayDriver({ cache: recorder as never, ttl: 3_600 }).setItem('key', 'text', { ttl })
  }
  const YEAR_MS = 365 * 86_400_000
  t.deepEqual(ttls, [YEAR_MS, YEAR_MS, 3_600_000])
})

test('getItem() waits for the join when the seeds resolve slowly', async (t) => {
  await using old = await Cluster.start()
  await hearsayDriver({ cluster: old }).setItem('settings', 'real')
  let answer = (_seeds: string[]): void => {}
  const seeds = new Promise<string[]>((resolve) => {
    answer = resolve
  })
  await using young = await Cluster.start({ seeds: () => seeds, joinTimeoutMs: 10 })
  const read = hearsayDriver({ cluster: young }).getItem('settings')
  // A read that did not wait for the join would resolve in this turn of the event loop.
  await setImmediate()
  answer([old.self.address])
  t.is(await read, 'real')
})

test.serial('a watcher that throws is reported, and receives later changes until dispose()', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const thrown: string[] = []
  process.setUncaughtExceptionCaptureCallback((error) => thrown.push((error as Error).message))
  t.teardown(() => process.setUncaughtExceptionCaptureCallback(null))
  const [storage, witness] = [0, 1].map(() => createStorage({ driver: hearsayDriver({ cluster }) })) as [
    Storage,
    Storage,
  ]
  const long = 'k'.repeat(600)
  await storage.setItem(long, 1)
  const [received, witnessed]: [string[], string[]] = [[], []]
  await storage.watch((event, key) => {
    if (key === 'bad') throw new Error('in the watcher')
    received.push(`${event} ${key}`)
  })
  await witness.watch((_event, key) => witnessed.push(key))
  const write = async (key: string) => {
    await witness.setItem(key, 1)
    await until(() => witnessed.includes(key))
  }
  await write('bad')
  await witness.removeItem(long)
  await write('good')
  await storage.dispose()
  await write('late')
  t.deepEqual(received, [`remove ${long}`, 'update good'])
  t.deepEqual(thrown, ['in the watcher'])
})

test('a value that cannot be decoded reads as missing, is counted, and is removed by clear', async (t) => {
  await using cluster = await Cluster.start()
  await using other = await Cluster.start({ codec: 'bytes', seeds: [cluster.self.address] })
  const storage = createStorage({ driver: hearsayDriver({ cluster }) })
  await storage.setItem('good', 1)
  const { state } = other.namespace('unstorage')
  const keys = ['bad', `long?${'a'.repeat(43)}`]
  for (const key of keys) state.set(key, Buffer.from('{'))
  await until(async () => (await storage.getKeys()).length >= 3)

  const changes: string[] = []
  await storage.watch((event, key) => changes.push(`${event} ${key}`))
  const before = cluster.metrics().malformed.unstorage ?? 0
  t.is(await storage.getItem('bad'), null)
  t.false(await storage.hasItem('bad'))
  t.is(cluster.metrics().malformed.unstorage, before + 2)
  t.true((await storage.getKeys()).includes('good'))
  await storage.setItem('good', 2)
  await until(() => changes.includes('update good'))
  await storage.clear()
  t.deepEqual(await storage.getKeys(), [])
})
