import { AsyncLocalStorage } from 'node:async_hooks'
import { setTimeout as sleep, setImmediate as turn } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { createCache } from 'cache-manager'
import { Keyv } from 'keyv'
import { Keyv as Keyv5 } from 'keyv5'
import { Deletes } from '../../ts/cache/deletes.ts'
import { DropLog } from '../../ts/cache/drops.ts'
import {
  type Cache,
  type CacheOptions,
  cache,
  KeyvStore,
  type Load,
  nextUseCacheHandler,
} from '../../ts/cache/index.ts'
import { Lists } from '../../ts/cache/lists.ts'
import { Memory } from '../../ts/cache/memory.ts'
import { Owner } from '../../ts/cache/owner.ts'
import { Peers } from '../../ts/cache/peers.ts'
import { parts, readRequest, type Stamp, toBytes } from '../../ts/cache/wire.ts'
import { attach } from '../../ts/common/attached.ts'
import { Clock } from '../../ts/common/clock.ts'
import { HearsayError } from '../../ts/common/errors.ts'
import { monotonicEpochMs } from '../../ts/common/timers.ts'
import { type Cluster, HashRing } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { child } from '../support/child.ts'
import { gate } from '../support/gate.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Opens a cache on each member and waits for the handshakes, after which concurrent calls share one load. */
async function open<V>(
  clusters: readonly Cluster[],
  name: string,
  load: Load<V>,
  options: CacheOptions = {},
): Promise<Cache<V>[]> {
  return settled(clusters.map((cluster) => cache(cluster, name, { ...options, load })))
}

/** Waits for the handshakes of each cache, using the fact that a delete waits for them. */
async function settled<V>(caches: Cache<V>[]): Promise<Cache<V>[]> {
  await Promise.all(caches.map((one) => one.delete('nothing', { timeoutMs: 60_000 })))
  return caches
}

test.serial(
  'a value is loaded once per cluster, served from memory, and removed everywhere by a delete',
  async (t) => {
    await using tc = await createSteadyCluster(4)
    let [loads, version] = [0, 1]
    const waiting = (): number => caches.reduce((sum, one) => sum + one.metrics().waits, 0)
    const caches: Cache<{ id: string; version: number }>[] = await open(
      tc.clusters,
      'users',
      async (id: string, loading) => {
        loads++
        loading.tags.push('team')
        const value = { id, version }
        // Hold the first load until the other three members wait for it.
        await until(() => waiting() >= 3)
        return value
      },
    )
    const all = (): Promise<number[]> => Promise.all(caches.map(async (one) => (await one.get('42')).version))
    t.deepEqual(await all(), [1, 1, 1, 1])
    t.is(loads, 1)
    version = 2
    t.deepEqual(await all(), [1, 1, 1, 1])
    await caches[2]?.delete('42')
    t.deepEqual(await all(), [2, 2, 2, 2])
    version = 3
    await caches[0]?.deleteTag('team')
    t.deepEqual(await all(), [3, 3, 3, 3])
    await caches[1]?.set('42', { id: '42', version: 9 })
    t.deepEqual(await all(), [9, 9, 9, 9])
    await caches[3]?.clear()
    t.deepEqual(await all(), [3, 3, 3, 3])
    t.is(loads, 4)
    const users = tc.clusters[0]?.metrics().caches.users
    t.is((users?.memory ?? 0) + (users?.owner ?? 0) + (users?.loads ?? 0) >= 6, true)
    t.regex(tc.clusters[0]?.prometheus() ?? '', /hearsay_cache_bytes\{cache="users",part="copies"\} \d+/)
  },
)

test.serial('get() returns a copy, and caches null but not undefined', async (t) => {
  await using tc = await createSteadyCluster(2)
  let loads = 0
  const [a, b] = (await open<unknown>(tc.clusters, 'values', (key) => {
    loads++
    return key === 'none' ? undefined : key === 'null' ? null : { list: [1] }
  })) as [Cache<unknown>, Cache<unknown>]
  const value = (await a.get('x')) as { list: number[] }
  value.list.push(2)
  t.deepEqual(await a.get('x'), { list: [1] })
  t.is(await a.get('null'), null)
  t.is(await b.get('null'), null)
  t.is(loads, 2)
  t.is(await a.get('none'), undefined)
  t.is(await b.get('none'), undefined)
  t.is(loads, 4)
})

test.serial('a load error rejects all waiting calls with its cause, and is not cached', async (t) => {
  await using tc = await createSteadyCluster(3)
  let isDown = true
  const waiting = (): number => caches.reduce((sum, one) => sum + one.metrics().waits, 0)
  const caches: Cache<string>[] = await open(tc.clusters, 'errors', async (key: string) => {
    await until(() => !isDown || waiting() >= 2)
    if (isDown) throw new RangeError('the database is down')
    return key
  })
  const outcomes = await Promise.allSettled(caches.map((one) => one.get('x')))
  const codes = outcomes.map((one) => (one.status === 'rejected' ? (one.reason.code ?? one.reason.name) : ''))
  t.deepEqual(codes.sort(), ['ERR_HEARSAY_LOAD', 'ERR_HEARSAY_LOAD', 'RangeError'])
  for (const one of outcomes) t.regex(String((one as PromiseRejectedResult).reason), /the database is down/)
  isDown = false
  t.is(await caches[0]?.get('x'), 'x')
})

test.serial('all caches share one AsyncLocalStorage, which tells their keys apart', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [only] = tc.clusters as [Cluster]
  const { run } = AsyncLocalStorage.prototype
  const storages = new Set<unknown>()
  AsyncLocalStorage.prototype.run = function (this: unknown, ...args: Parameters<typeof run>) {
    if (Object.hasOwn(Object(args[0]), 'hasEnded')) storages.add(this)
    return Reflect.apply(run, this, args)
  } as typeof run
  t.teardown(() => Object.assign(AsyncLocalStorage.prototype, { run }))
  const inner: Cache<unknown> = cache(only, 'inner', {
    load: (key) => (key === 'cycle' ? outer.get(key) : key),
  })
  const outer: Cache<unknown> = cache(only, 'outer', { load: (key) => inner.get(key) })
  t.is(await outer.get('x'), 'x')
  await t.throwsAsync(outer.get('cycle'), { code: 'ERR_HEARSAY_LOAD' })
  t.is(storages.size, 1)
})

test.serial(
  'a load rejects if it reads its own key, returns an unencodable value or times out',
  async (t) => {
    await using tc = await createSteadyCluster(1)
    const [only] = tc.clusters as [Cluster]
    const itself: Cache<unknown> = cache(only, 'itself', { load: (key) => itself.get(key) })
    await t.throwsAsync(itself.get('x'), { code: 'ERR_HEARSAY_LOAD' })
    itself.close()
    await t.throwsAsync(itself.get('x'), { code: 'ERR_HEARSAY_LOAD' })
    const circle: { self?: unknown } = {}
    circle.self = circle
    const circular = cache(only, 'circular', { load: () => circle })
    await t.throwsAsync(circular.get('x'), { code: 'ERR_HEARSAY_CODEC' })
    const odd = cache(only, 'odd', { load: () => ({ team: new Map() }) })
    const lost = (what: string) => ({
      code: 'ERR_HEARSAY_CODEC',
      message: `the value of 'x' cannot be encoded: JSON cannot represent ${what}`,
    })
    await t.throwsAsync(odd.get('x'), lost('Map at team'))
    await t.throwsAsync(odd.set('x', { team: Number.NaN as never }), lost('NaN at team'))
    const endless = cache(only, 'endless', { loadMs: 50, load: () => new Promise(() => {}) })
    await t.throwsAsync(endless.get('x'), { code: 'ERR_HEARSAY_TIMEOUT' })
  },
)

test.serial('an async resource created by a load may read the same key after that load ends', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [only] = tc.clusters as [Cluster]
  let later: Promise<unknown> | undefined
  let isLoadingOther = false
  let go = (): void => {}
  const asked = new Promise<void>((resolve) => {
    go = resolve
  })
  const one: Cache<unknown> = cache(only, 'later', {
    ttlMs: 1,
    load: async (key) => {
      later ??= asked.then(() => one.get('x'))
      // Node.js tracks the async context of promises only while a load is running, so keep one running.
      if (key === 'other') {
        isLoadingOther = true
        await later
      }
      return key
    },
  })
  t.is(await one.get('x'), 'x')
  await sleep(10)
  const other = one.get('other')
  await until(() => isLoadingOther)
  go()
  t.is(await later, 'x')
  t.is(await other, 'other')
})

test.serial('a load may set its own TTL, and its signal aborts only on timeout', async (t) => {
  await using tc = await createSteadyCluster(2)
  const signals = new Map<string, AbortSignal>()
  const lifetimes: Record<string, number> = {
    ended: -5,
    endless: Number.POSITIVE_INFINITY,
    wrong: Number.NaN,
  }
  let loads = 0
  const load: Load<string> = async (key, loading) => {
    loads++
    signals.set(key, loading.signal)
    loading.ttlMs = lifetimes[key] ?? loading.ttlMs
    if (key === 'slow') await new Promise((resolve) => loading.signal.addEventListener('abort', resolve))
    return key
  }
  const caches = await open(tc.clusters, 'lifetimes', load, { loadMs: 1_000 })
  for (const one of caches) t.is(await one.get('ended'), 'ended')
  t.is(loads, 2)
  for (const one of caches) t.is(await one.get('endless'), 'endless')
  t.is(loads, 3)
  const [first] = caches as [Cache<string>]
  await t.throwsAsync(first.get('wrong'), { code: 'ERR_HEARSAY_OPTION' })
  const error = await t.throwsAsync(first.get('slow'), { code: 'ERR_HEARSAY_TIMEOUT' })
  t.is(signals.get('slow')?.reason, error)
  t.false(signals.get('endless')?.aborted)
})

test.serial('a value too large for a message is loaded once per process', async (t) => {
  await using tc = await createSteadyCluster(2)
  let loads = 0
  const caches = await open(tc.clusters, 'large', () => {
    loads++
    return 'x'.repeat(1_500_000)
  })
  for (const _ of [1, 2]) for (const one of caches) t.is((await one.get('x')).length, 1_500_000)
  t.is(loads, 2)
})

test.serial('get() returns a stale value immediately while one process reloads it', async (t) => {
  await using tc = await createSteadyCluster(2)
  let version = 0
  const times = { ttlMs: 50, staleMs: 60_000 }
  const caches = await open(tc.clusters, 'stale', async () => ++version, times)
  t.is(await caches[0]?.get('x'), 1)
  await sleep(100)
  t.is(await caches[0]?.get('x'), 1)
  await until(async () => (await caches[0]?.get('x')) !== 1)
  t.true(version >= 2)
})

test.serial('a load may read the stale value that it refreshes', async (t) => {
  await using tc = await createSteadyCluster(1)
  let loads = 0
  const load = async (key: string): Promise<number> => (loads++ === 0 ? 1 : (await counts.get(key)) + 1)
  const [counts] = (await open(tc.clusters, 'counts', load, { ttlMs: 1, staleMs: 60_000 })) as [Cache<number>]
  t.is(await counts.get('n'), 1)
  await until(async () => (await counts.get('n')) !== 1)
  t.true(loads > 1)
})

test.serial('opening many caches causes no listener leak warning', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const before = cluster.getMaxListeners()
  const caches = Array.from({ length: 20 }, (_, i) => cache(cluster, `cache ${i}`))
  t.true(cluster.listenerCount('memberDied') <= cluster.getMaxListeners(), 'Node.js would warn of a leak')
  for (const one of caches) one.close()
  t.is(cluster.getMaxListeners(), before)
})

test.serial('a second leave() does not interrupt the handover', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  await cluster.ready()
  let end = (): void => {}
  const handedOver = new Promise<void>((resolve) => {
    end = resolve
  })
  const metrics = cache(cluster, 'other').metrics
  let isHandingOver = false
  const handOver = (): Promise<void> => {
    isHandingOver = true
    return handedOver
  }
  attach(cluster, { name: 'slow', metrics, handOver, close: () => {} })
  const leaving = [cluster.leave(), cluster.leave()]
  await until(() => isHandingOver)
  await turn()
  t.true(cluster.health().ready)
  end()
  await Promise.all(leaving)
  t.false(cluster.health().ready)
})

test.serial('the Next.js handler retries a failed cluster start on the next request', async (t) => {
  let opens = 0
  const handler = nextUseCacheHandler(async () => {
    if (++opens === 1) throw new Error('no port')
    return undefined
  })
  await t.throwsAsync(handler.get('page', []), { message: 'no port' })
  t.is(await handler.get('page', []), undefined)
  t.is(opens, 2)
})

test.serial('the Next.js and Keyv adapters accept keys and tags of any length', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const [pages] = (await settled([cache(cluster, 'pages')])) as [Cache<unknown>]
  const handler = nextUseCacheHandler(async () => ({ cluster, pages }))
  const [key, path] = ['k'.repeat(3_000), `_N_T_/${'%E6%9D%B1'.repeat(100)}`]
  const times = { stale: 0, timestamp: monotonicEpochMs() - 1, expire: 100, revalidate: 50 }
  const value = (): ReadableStream => new Blob(['page']).stream()
  await handler.set(key, Promise.resolve({ value: value(), tags: [path], ...times }))
  t.deepEqual((await handler.get(key, []))?.tags, [path])
  t.is(await handler.get(`${key}k`, []), undefined)
  await handler.updateTags([path])
  t.is(await handler.get(key, []), undefined)
  t.true((await handler.getExpiration([path])) > times.timestamp)
  for (const namespace of ['', 'n'.repeat(300)]) {
    const keyv = new Keyv({ store: new KeyvStore(pages), namespace })
    t.true(await keyv.set(key, 1))
    t.is(await keyv.get(key), 1)
    await keyv.clear()
    t.is(await keyv.get(key), undefined)
  }
})

test.serial('leave() hands the cached values over to the remaining members', async (t) => {
  await using tc = await createSteadyCluster(3)
  let loads = 0
  const caches = await open(
    tc.clusters,
    'over',
    (key: string) => {
      loads++
      return key
    },
    { near: 0 },
  )
  const keys = Array.from({ length: 60 }, (_, i) => `k${i}`)
  for (const key of keys) await caches[0]?.get(key)
  t.is(loads, 60)
  await tc.clusters[1]?.leave()
  for (const key of keys) t.is(await caches[2]?.get(key), key)
  t.is(loads, 60)
})

test.serial('leave() hands over values that were written just after a delete', async (t) => {
  await using tc = await createSteadyCluster(3)
  let loads = 0
  const load = (): string => `loaded ${++loads}`
  const [a, b, c] = (await open<string>(tc.clusters, 'late', load, { near: 0 })) as [
    Cache<string>,
    Cache<string>,
    Cache<string>,
  ]
  const keys = Array.from({ length: 60 }, (_, i) => `k${i}`)
  await a.clear()
  for (const [i, key] of keys.entries()) {
    await Promise.all([a.set(key, `a ${key}`), c.delete(`other ${i}`)])
    await (i % 2 === 0 ? b : c).set(key, `set ${key}`, { tags: ['all'] })
  }
  await tc.clusters[1]?.leave()
  for (const key of keys) t.is(await c.get(key), `set ${key}`)
  t.is(loads, 0)
})

test.serial('each joining member receives the values of the keys that it owns', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [first] = await settled(tc.clusters.map((one) => cache<string>(one, 'moved')))
  const keys = Array.from({ length: 100 }, (_, i) => `k${i}`)
  for (const key of keys) await first?.set(key, `set ${key}`)
  let ring = new HashRing([])
  for (let i = 0; i < 4; i++) {
    const [come] = await settled([cache<string>(await tc.add(), 'moved')])
    ring = new HashRing(tc.running.map(({ self }) => ({ name: self.name })))
    const share = keys.filter((key) => ring.owner(key) === tc.running.at(-1)?.self.name)
    t.true(share.length > 5)
    await until(() => (come?.metrics().entries ?? 0) >= share.length)
  }
  const listed: string[] = []
  for await (const [key] of first?.entries() ?? []) listed.push(key)
  t.deepEqual(listed.sort(), [...keys].sort(), 'each is listed once, though its former owner still has it')
  // Crash the two members that originally held all values.
  await Promise.all([tc.kill(0), tc.kill(1)])
  const moved = keys.filter((key) => !['m0', 'm1'].includes(ring.owner(key) ?? ''))
  for (const one of tc.running) {
    for (const key of moved) t.is(await cache<string>(one, 'moved').get(key), `set ${key}`)
  }
})

test.serial('a handed-over value is rejected if its sender had missed a delete', (t) => {
  const by = (run: string, number: number) => ({ run, number })
  const drop = (key: string) => ({ keys: [key], tags: [], all: false })
  const put = (after?: readonly Stamp[]) => ({
    key: 'x',
    text: '1',
    leftMs: 60_000,
    staleMs: 0,
    tags: ['t'],
    after,
  })
  const cases: [string, (drops: DropLog) => void, readonly Stamp[] | undefined, boolean][] = [
    ['no delete', () => {}, undefined, false],
    ['another key', (drops) => drops.record(drop('y'), 0, by('a', 1)), [], false],
    ['heard', (drops) => drops.record(drop('x'), 0, by('a', 1)), [by('a', 1)], false],
    ['heard a later one', (drops) => drops.record(drop('x'), 0, by('a', 1)), [by('a', 2)], false],
    ['heard an earlier one only', (drops) => drops.record(drop('x'), 0, by('a', 2)), [by('a', 1)], true],
    ['heard that of another member', (drops) => drops.record(drop('x'), 0, by('b', 1)), [by('a', 1)], true],
    ['a value without a list of deletes', (drops) => drops.record(drop('x'), 0, by('a', 1)), undefined, true],
    ['a delete without a number', (drops) => drops.record(drop('x'), 0), [by('a', 1)], true],
    ['a tag', (drops) => drops.record({ keys: [], tags: ['t'], all: false }, 0, by('a', 1)), [], true],
    ['all', (drops) => drops.record({ keys: [], tags: [], all: true }, 0, by('a', 1)), [], true],
  ]
  for (const [what, note, after, expected] of cases) {
    const drops = new DropLog()
    note(drops)
    t.is(drops.mayBeOld(put(after), 1), expected, what)
    t.false(drops.mayBeOld(put(after), 15_001), `${what}, long ago`)
  }
  const drops = new DropLog()
  drops.record(drop('x'), 0, by('a', 2))
  drops.record(drop('x'), 1, by('b', 7))
  drops.record(drop('x'), 2, by('a', 1))
  drops.sweep(30_001)
  t.deepEqual(
    drops.before('x', []),
    [by('b', 7), by('a', 2)],
    'the newest of each member, in whatever order they came',
  )
  drops.sweep(30_002)
  t.deepEqual(drops.before('x', []), [])
})

test.serial('a handed-over value replaces an expired value but not a fresh one', (t) => {
  const [clock, memory] = [new Clock(), new Memory(10_000, 0)]
  memory.open()
  const value = { staleMs: 0, tags: [] }
  memory.own.set('a', { text: '1', leftMs: 0, ...value }, clock.now())
  memory.own.set('b', { text: '1', leftMs: 60_000, ...value }, clock.now())
  const given = ['a', 'b'].map((key) => ({ key, text: '2', leftMs: 60_000, ...value }))
  new Owner(clock, memory, {} as Peers).take(given)
  t.is(memory.own.get('a', clock.now())?.text, '2')
  t.is(memory.own.get('b', clock.now())?.text, '1')
})

test.serial('messages with many small values and tags stay within the payload limit', (t) => {
  const value = { text: 'true', leftMs: 60_000, staleMs: 60_000 }
  const nothing = { keys: [], tags: [], all: false }
  const longTags = Array.from({ length: 64 }, (_, i) => `tag ${i}`.padEnd(256))
  for (const [count, tags] of [
    [20_000, []],
    [20_000, ['users', 'team']],
    [200, longTags],
  ] as const) {
    const puts = Array.from({ length: count }, (_, i) => ({ key: `${i}`, ...value, tags }))
    const messages = [...parts(nothing, puts)].map((part) => toBytes({ ask: 'take', puts: part.puts }).length)
    t.true(Math.max(...messages) < 1 << 19)
  }
})

test.serial('get() with a load function does not share a request with a get() without one', async (t) => {
  await using tc = await createSteadyCluster(2)
  const caches = await settled(tc.clusters.map((cluster) => cache<number>(cluster, 'mixed')))
  for (const one of caches) {
    const key = `of ${caches.indexOf(one)}`
    let loads = 0
    const load = () => ++loads
    t.deepEqual(await Promise.all([one.get(key), one.get(key, { load }), one.get(key, { load })]), [
      undefined,
      1,
      1,
    ])
  }
})

test.serial('a closed cache stores nothing and rejects writes', async (t) => {
  await using tc = await createSteadyCluster(2)
  let version = 1
  const [a, b] = (await open(tc.clusters, 'closed', () => version)) as [Cache<number>, Cache<number>]
  t.is(await a.get('x'), 1)
  a.close()
  t.is(await a.get('x'), 1)
  version = 2
  await b.delete('x')
  t.is(await a.get('x'), 2)
  await t.throwsAsync(a.delete('x'), { code: 'ERR_HEARSAY_STOPPED', message: "the cache 'closed' is closed" })
})

test.serial('a delete waits if the handshakes restart', async (t) => {
  let settle = (): void => {}
  const startHandshakes = (): Promise<void> => new Promise((resolve) => (settle = resolve))
  let handshakes = startHandshakes()
  let awaited: Promise<void> | undefined
  const stamp = () => ({ run: 'a', number: 1 })
  const peers = {
    me: 'a',
    instances: new Map(),
    ownership: { ownerOf: () => 'a' },
    handshakes: {
      isSettled: false,
      get settled() {
        awaited = handshakes
        return handshakes
      },
    },
    stamp,
    catchUp: (): Promise<void> => handshakes,
  }
  const deletes = new Deletes(new Clock(), new Memory(1_000, 0), peers as unknown as Peers)
  const done = deletes.drop((batch) => batch.keys.add('x'), 60_000)
  await until(() => awaited === handshakes)
  const first = settle
  handshakes = startHandshakes()
  first()
  await until(() => awaited === handshakes)
  peers.handshakes.isSettled = true
  settle()
  await t.notThrowsAsync(done)
})

test.serial('members that have not opened the cache own no keys', async (t) => {
  await using tc = await createSteadyCluster(4)
  let loads = 0
  const [a, b] = (await open(tc.clusters.slice(0, 2), 'some', () => ++loads)) as [
    Cache<number>,
    Cache<number>,
  ]
  const keys = Array.from({ length: 50 }, (_, i) => `k${i}`)
  for (const key of keys) await a.get(key)
  for (const key of keys) await b.get(key)
  t.is(loads, 50)
  await a.delete(keys)
  t.is(await b.get('k0'), 51)
})

test.serial('values with wide characters and many tags stay within maxBytes', async (t) => {
  await using tc = await createSteadyCluster(2)
  const maxBytes = 200_000
  const load: Load<string> = (key, loading) => {
    for (let i = 0; i < 20; i++) loading.tags.push(`${key} ${i}`)
    return '東京'.repeat(500)
  }
  const [a, b] = (await open(tc.clusters, 'small', load, { maxBytes })) as [Cache<string>, Cache<string>]
  for (let i = 0; i < 200; i++) await a.get(`k${i}`)
  const [held, others] = [a.metrics(), b.metrics()]
  for (const { ownBytes, copyBytes } of [held, others]) t.true(ownBytes + copyBytes <= maxBytes)
  t.true(held.evicted + others.evicted > 0)
  // Each entry has 1,000 two-byte characters and 20 tags.
  t.true(held.ownBytes + held.copyBytes > held.entries * 3_000)
})

test.serial('invalid options, keys, values and tags are rejected with a specific error', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [only] = tc.clusters as [Cluster]
  const one = cache(only, 'checks')
  t.is(cache(only, 'checks'), one, 'two modules may open the same cache')
  t.throws(() => cache(only, 'checks', { ttlMs: 5 }), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /already open.*a different 'ttlMs'/,
  })
  for (const name of ['x'.repeat(33), 'a\0b', '\ud800', '東'.repeat(33)]) {
    t.throws(() => cache(only, name), { code: 'ERR_HEARSAY_OPTION' })
  }
  t.throws(() => cache(only, 'y', { ttlMS: 1 } as CacheOptions), {
    code: 'ERR_HEARSAY_OPTION',
    message: /cache\.ttlMs/,
  })
  await t.throwsAsync(one.get(''), { code: 'ERR_HEARSAY_KEY' })
  for (const [key, message] of [
    [42, 'a cache key must be a string, got 42: use String(42)'],
    [undefined, 'a cache key must be a string, got undefined'],
    ['', 'a cache key must not be empty'],
    ['x'.repeat(1_025), 'a cache key must have at most 1024 characters, got 1025: use a hash of it'],
  ] as const) {
    await t.throwsAsync(one.get(key as string), { code: 'ERR_HEARSAY_KEY', message })
  }
  await t.throwsAsync(one.set('x', undefined), { code: 'ERR_HEARSAY_CODEC' })
  await t.throwsAsync(one.deleteTag(['']), { code: 'ERR_HEARSAY_TAGS', message: /must not be empty/ })
  await t.throwsAsync(one.deleteTag(['a', 7 as unknown as string]), {
    code: 'ERR_HEARSAY_TAGS',
    message: /String\(7\)/,
  })
  await t.throwsAsync(one.get('x', { signal: AbortSignal.abort() }), { name: 'AbortError' })
  one.close()
  t.notThrows(() => cache(only, 'checks').close())
  await only.stop()
  await t.throwsAsync(one.delete('x'), { code: 'ERR_HEARSAY_STOPPED' })
})

test.serial('caches with names of 32 multibyte characters are shared and kept apart', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [name, other] = ['東'.repeat(32), `${'東'.repeat(31)}西`]
  const [a, b] = (await settled(tc.clusters.map((cluster) => cache(cluster, name)))) as [
    Cache<unknown>,
    Cache<unknown>,
  ]
  const [c] = (await settled(tc.clusters.map((cluster) => cache(cluster, other)))) as [Cache<unknown>]
  await a.set('x', 1)
  t.is(await b.get('x'), 1)
  t.is(await c.get('x'), undefined)
})

test.serial('entries() lists the values of all members', async (t) => {
  await using tc = await createSteadyCluster(3)
  const caches = await settled(tc.clusters.map((cluster) => cache(cluster, 'list')))
  // Each member needs several messages to list its share.
  const keys = Array.from({ length: 300 }, (_, i) => `${i % 3 === 0 ? 'a' : 'b'}/${i}`)
  const text = 'x'.repeat(4_000)
  await Promise.all(keys.map((key) => caches[0]?.set(key, { key, text })))
  await caches[1]?.set('a/old', 1, { ttlMs: 1 })
  await sleep(5)
  const list = async (one: Cache<unknown> | undefined, prefix?: string): Promise<string[]> => {
    const found: string[] = []
    for await (const [key, value] of one?.entries({ prefix }) ?? []) {
      found.push(isDeepStrictEqual(value, { key, text }) ? key : `wrong value of ${key}`)
    }
    return found.sort()
  }
  t.deepEqual(await list(caches[1]), [...keys].sort())
  t.deepEqual(await list(caches[2], 'a/'), keys.filter((key) => key.startsWith('a/')).sort())
  const lists = new Lists(new Clock(), new Memory(1_000, 0).own, (name) => t.fail(name))
  t.deepEqual(lists.next(7, ''), { is: 'again' }, 'it was forgotten')
})

test.serial(
  'a value of up to 1 MB is cached and listed in any script, and set() rejects a larger one',
  async (t) => {
    await using tc = await createSteadyCluster(2)
    const [a, b] = (await settled(tc.clusters.map((cluster) => cache(cluster, 'long')))) as [
      Cache<string>,
      Cache<string>,
    ]
    const values = { quotes: '"'.repeat(490_000), wide: '\u6f22'.repeat(330_000), other: 'x' }
    for (const [key, value] of Object.entries(values)) {
      await a.set(key, value)
      t.is(await b.get(key), value, key)
    }
    await t.throwsAsync(a.set('long', '\u6f22'.repeat(340_000)), {
      code: 'ERR_HEARSAY_VALUE',
      message: /'long' cannot be cached: its JSON has 1020002 bytes/,
    })
    const small = cache<string>(tc.clusters[0] as Cluster, 'small', { maxBytes: 100_000 })
    await small.set('x', 'x'.repeat(18_000))
    t.is((await small.get('x'))?.length, 18_000)
    await t.throwsAsync(small.set('x', 'x'.repeat(19_000)), {
      code: 'ERR_HEARSAY_VALUE',
      message: /maxBytes/,
    })
    t.is((await small.get('x'))?.length, 18_000, 'a refused value leaves the old one')
    const none = cache(tc.clusters[0] as Cluster, 'none', { maxBytes: 0 })
    await t.notThrowsAsync(none.set('x', 1))
    const found: Record<string, string> = {}
    for await (const [key, value] of b.entries()) found[key] = value
    t.deepEqual(found, values)
  },
)

test.serial('a process reads its own writes before its peers acknowledge them', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b] = (await settled(tc.clusters.map((cluster) => cache(cluster, 'own')))) as [
    Cache<unknown>,
    Cache<unknown>,
  ]
  for (const key of ['k1', 'k2', 'k3', 'k4']) {
    const set = a.set(key, 1, { tags: ['t'] })
    t.is(await a.get(key), 1)
    const deleted = a.delete(key)
    t.is(await a.get(key), undefined)
    const last = a.set(key, 3)
    const cleared = a.clear()
    t.is(await a.get(key), undefined)
    await Promise.all([set, deleted, last, cleared])
    await a.delete(key)
    const again = a.set(key, 2, { tags: ['t'] })
    const gone = a.deleteTag('t')
    await Promise.all([again, gone])
    t.is(await b.get(key), undefined, 'the later call counts')
  }
})

test.serial('keyv 6: a key prefixed with the namespace is distinct from the bare key', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [users] = (await settled(tc.clusters.map((cluster) => cache(cluster, 'users')))) as [Cache<unknown>]
  const keyv = new Keyv({ store: new KeyvStore(users), namespace: 'users' })
  await keyv.set('1', 'one')
  await keyv.set('users:1', 'two')
  t.deepEqual([await keyv.get('1'), await keyv.get('users:1')], ['one', 'two'])
})

for (const [version, Store] of [
  ['5', Keyv5 as unknown as typeof Keyv],
  ['6', Keyv],
] as const) {
  test.serial(`keyv ${version} works with KeyvStore`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const caches = await settled(tc.clusters.map((cluster) => cache(cluster, 'keyv')))
    const [a, b] = caches.map((one) => new Store({ store: new KeyvStore(one), namespace: 'app' })) as [
      Keyv,
      Keyv,
    ]
    await a.set('x', { n: 1 })
    t.deepEqual(await b.get('x'), { n: 1 })
    await b.set('x', { n: 2 }, 60_000)
    t.deepEqual(await a.get('x'), { n: 2 })
    t.true(await a.has('x'))
    await a.set('short', 1, 30)
    await until(async () => (await b.get('short')) === undefined)
    await b.delete('x')
    t.is(await a.get('x'), undefined)
    await a.set('y', 1)
    t.deepEqual(await b.getMany(['y', 'z']), [1, undefined])
    await new Store({
      store: new KeyvStore(caches[0] as Cache<unknown>),
      namespace: 'other',
    }).set('y', 2)
    await a.set('k'.repeat(300), 3)
    const listed: unknown[] = []
    for await (const entry of b.iterator()) listed.push(entry)
    t.deepEqual(listed, [['y', 1]])
    await b.clear()
    t.is(await a.get('y'), undefined)
  })
}

test.serial(
  'a KeyvStore rejects a second namespace, because keyv does not identify the calling instance',
  async (t) => {
    await using tc = await createSteadyCluster(1)
    const [pages] = (await settled(tc.clusters.map((cluster) => cache(cluster, 'pages')))) as [Cache<unknown>]
    for (const Store of [Keyv5 as unknown as typeof Keyv, Keyv]) {
      const store = new KeyvStore(pages)
      const keyv = new Store({ store, namespace: 'users' })
      t.throws(() => new Store({ store, namespace: 'pages' }), {
        code: 'ERR_HEARSAY_ARGUMENT',
        message: /'users'.*separate KeyvStore.*'pages'/,
      })
      t.notThrows(() => new Store({ store, namespace: 'users' }))
      await Promise.resolve()
      t.notThrows(() => {
        keyv.namespace = 'others'
      }, 'a Keyv may get another one')
      const beside = new Store({ store: new KeyvStore(pages), namespace: 'pages' })
      await Promise.all([keyv.set('1', 'a'), beside.set('1', 'b')])
      await keyv.clear()
      t.deepEqual([await keyv.get('1'), await beside.get('1')], [undefined, 'b'])
    }
  },
)

test.serial('deleteMany() returns the result type that each keyv version expects', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [one] = (await settled(tc.clusters.map((cluster) => cache(cluster, 'many')))) as [Cache<unknown>]
  for (const [Store, expected] of [
    [Keyv5 as unknown as typeof Keyv, true],
    [Keyv, [true, false]],
  ] as const) {
    const keyv = new Store({ store: new KeyvStore(one) })
    await keyv.set('a', 1)
    t.deepEqual((await keyv.deleteMany(['a', 'b'])) as unknown, expected)
  }
})

test.serial("a 'use cache' entry expires with its tag even if the writer's clock was ahead", async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const ahead = 60_000
  // Simulate a second instance with a clock that is ahead.
  b.namespace('next-use-cache', { codec: 'json' }).respond('clock', () => monotonicEpochMs() + ahead)
  const handler = nextUseCacheHandler(async () => ({ cluster: a, pages: cache(a, 'pages') }))
  const keep = async (timestamp: number): Promise<void> => {
    const value = new Blob(['text']).stream() as never
    const times = { stale: 10, expire: 1_000, revalidate: 100, timestamp }
    await handler.set('page', Promise.resolve({ value, tags: ['news'], ...times }))
  }
  await cache(a, 'pages').delete('nothing', { timeoutMs: 60_000 })
  await keep(monotonicEpochMs() + ahead)
  t.truthy(await handler.get('page', []))
  await handler.updateTags(['news'])
  t.is(await handler.get('page', []), undefined)
  await keep(monotonicEpochMs() + ahead + 60_000)
  t.truthy(await handler.get('page', []), 'what is made later is kept')
  await handler.updateTags(['news'], { expire: 60 })
  t.is((await handler.get('page', []))?.revalidate, 100, 'made after that as well')
})

test.serial(
  "'use cache' writes and invalidations apply locally without waiting for slow members",
  async (t) => {
    await using tc = await createTestCluster(2)
    const [a, b] = tc.clusters as [Cluster, Cluster]
    const never = (): Promise<never> => new Promise(() => {})
    b.namespace('next-use-cache', { codec: 'json' }).respond('clock', never)
    const pages = { get: async () => undefined, set: never } as unknown as Cache<unknown>
    const handler = nextUseCacheHandler(async () => ({ cluster: a, pages }))
    const times = { stale: 10, expire: 1_000, revalidate: 100, timestamp: monotonicEpochMs() }
    const value = new Blob(['text']).stream() as never
    await handler.set('page', Promise.resolve({ value, tags: ['news'], ...times }))
    t.truthy(await handler.get('page', []))
    const updating = handler.updateTags(['news'])
    t.is(await handler.get('page', []), undefined, 'its static page is rendered anew now')
    await updating
    t.is(await handler.get('page', []), undefined)
  },
)

test.serial('cache-manager works with KeyvStore', async (t) => {
  await using tc = await createSteadyCluster(2)
  const caches = await settled(tc.clusters.map((cluster) => cache(cluster, 'manager')))
  const [a, b] = caches.map((one) => createCache({ stores: [new Keyv({ store: new KeyvStore(one) })] })) as [
    ReturnType<typeof createCache>,
    ReturnType<typeof createCache>,
  ]
  t.is(await a.wrap('k', async () => 'first', 60_000), 'first')
  t.is(await b.wrap('k', async () => 'second', 60_000), 'first')
  await b.del('k')
  t.is(await a.get('k'), undefined)
})

test('a pending cache call keeps the process alive, but background timers do not', async (t) => {
  const { code, stdout } = await child(`
    const { Clock } = await import('./ts/common/clock.ts')
    const clock = new Clock()
    clock.every(60_000, () => {})
    console.log('waited', await clock.within(new Promise(() => {}), 100))`)
  t.deepEqual([code, stdout.trim()], [0, 'waited undefined'])
})

test.serial(
  'deletePrefix() removes matching values, copies and running loads everywhere, and nothing else',
  async (t) => {
    await using tc = await createSteadyCluster(3, { profile: 'lan' })
    const caches = await settled(tc.clusters.map((cluster) => cache<string>(cluster, 'prefixes')))
    const [a, b] = caches as [Cache<string>, Cache<string>]
    const keys = ['a:', 'a:1', 'a:2', 'a:3', 'bb*1', 'a', 'ab:1', 'bb1', 'xa:1']
    const read = (one: Cache<string | undefined>) => Promise.all(keys.map((key) => one.get(key)))
    await Promise.all(keys.map((key) => a.set(key, key)))
    await Promise.all(caches.map(read))
    const [started, finish] = [gate(), gate()]
    const load = async () => {
      started.open()
      await finish.opened
      return 'old'
    }
    const loading = b.get('a:slow', { load })
    await started.opened
    await Promise.all([a.set('a:before', 'old'), a.deletePrefix(['a:', 'bb*']), a.set('a:after', 'new')])
    finish.open()
    await loading
    for (const one of caches) {
      t.deepEqual((await read(one)).filter(Boolean), ['a', 'ab:1', 'bb1', 'xa:1'])
      t.deepEqual(await Promise.all(['a:slow', 'a:before', 'a:after'].map((key) => one.get(key))), [
        undefined,
        undefined,
        'new',
      ])
    }
    await t.throwsAsync(a.deletePrefix(''), { code: 'ERR_HEARSAY_KEY', message: /use 'clear'/ })
  },
)

test.serial('a deleted prefix is logged for returning members, and is never read as a clear', (t) => {
  const log = new DropLog()
  log.record({ keys: [], prefixes: ['a:'], tags: [], all: false }, 1, { run: 'r', number: 1 })
  const isOld = (key: string) => log.mayBeOld({ key, tags: [], leftMs: 1, staleMs: 0 }, 2)
  t.deepEqual([isOld('a:1'), isOld('b:1')], [true, false])
  for (const all of [false, true]) {
    const bytes = toBytes({
      ask: 'missed',
      drop: { ...log.since(0), all },
      isLast: true,
      episode: 0,
      run: 'r',
      number: 2,
    })
    t.like(readRequest(bytes), { drop: { all, prefixes: ['a:'] } })
  }
})

test.serial('a timeout moves the keys of only one cache, until the owner announces itself', async (t) => {
  const members = await createSteadyCluster(2)
  t.teardown(() => members.stopAll())
  const [cluster, { self: owner }] = members.clusters as [Cluster, Cluster]
  const peersOf = (name: string) => {
    const peers = new Peers(cluster, cluster.namespace(name), new Clock(), { arrived() {} } as never)
    peers.end()
    peers.arrived(owner.name, owner.id)
    return peers
  }
  const [one, other] = [peersOf('one'), peersOf('other')]
  one.requests.handleRequestFailure(owner.name, new HearsayError('ERR_HEARSAY_TIMEOUT', 'late'))
  t.is(one.ownership.ownerOf('k'), undefined)
  t.is(other.ownership.ownerOf('k'), owner.name)
  one.arrived(owner.name, owner.id)
  t.is(one.ownership.ownerOf('k'), owner.name)
})
