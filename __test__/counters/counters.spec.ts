import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { COUNTERS_NAMESPACE_PREFIX, counterKeyOf } from '../../ts/common/counter-layout.ts'
import { writeBuffersOf } from '../../ts/common/write-buffers.ts'
import { ClusterCounters } from '../../ts/counters/counters.ts'
import { type Counters, counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { child } from '../support/child.ts'
import { fold, stopBackgroundFolds } from '../support/folds.ts'
import { seeded } from '../support/seeded.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases } from '../support/steady.ts'
import { countCalls } from '../support/turns.ts'
import { until } from '../support/until.ts'
import { DAY } from './model.ts'

const timeoutMs = 90_000
const defaults = { profile: 'lan' } as const
const allHave = (sets: Counters[], key: string, sum: number) =>
  until(() => sets.every((set) => set.get(key) === sum))

extendLeases()
staggerTests()
stopBackgroundFolds()

test('both sides of a partition count, the sums merge, and leave loses nothing', async (t) => {
  await using members = await createTestCluster(3, defaults)
  const sets = members.clusters.map((cluster) => counters(cluster, 'views'))
  const [a, b, c] = sets as [Counters, Counters, Counters]
  t.is(counters(members.clusters[0] as Cluster, 'views'), a)
  members.isolate(2)
  a.add('page/1')
  b.add('page/1', 10)
  c.add('page/1', -3)
  t.is(c.get('page/1'), -3)
  await allHave([a, b], 'page/1', 11)
  members.heal()
  await allHave(sets, 'page/1', 8)
  c.add('page/2', 5)
  c.add('other', 1)
  await members.clusters[2]?.leave({ timeoutMs })
  await allHave([a, b], 'page/2', 5)
  t.deepEqual(a.entries({ prefix: 'page/' }), [
    ['page/1', 8],
    ['page/2', 5],
  ])
  t.throws(() => c.add('page/1'), { code: 'ERR_HEARSAY_STOPPED' })
})

test('the next holder of a lock sees the additions of the last holder', async (t) => {
  await using members = await createSteadyCluster(3, defaults)
  const sales = members.clusters.map(async (cluster) => {
    const sold = counters(cluster, 'sold')
    const sellOne = () => {
      if (sold.get('concert') >= 60) return false
      sold.add('concert')
      return true
    }
    let count = 0
    while (await cluster.lock('seats', sellOne, { timeoutMs })) count++
    return count
  })
  t.is(
    (await Promise.all(sales)).reduce((sum, count) => sum + count),
    60,
  )
})

test('a release writes the counters that changed under its lock, and no others', async (t) => {
  await using members = await createSteadyCluster(1, defaults)
  const cluster = members.clusters[0] as Cluster
  const hits = counters(cluster, 'hits')
  const written = () => cluster.namespace(`${COUNTERS_NAMESPACE_PREFIX}hits`).state.keys().map(counterKeyOf)
  const held = await cluster.lock('seats', { timeoutMs })
  // The rest runs in one turn, so the periodic flush cannot write, and the second grant is simulated.
  hits.add('first')
  void held.release()
  t.deepEqual(written(), ['first'])
  hits.add('before')
  const grantedAt = performance.now()
  for (const buffer of writeBuffersOf(cluster)) buffer.beginHold(grantedAt)
  hits.add('second')
  for (const buffer of writeBuffersOf(cluster)) buffer.flushSince(grantedAt)
  t.deepEqual(written().sort(), ['first', 'second'])
})

test('concurrent deletes subtract once and keep later additions', async (t) => {
  await using members = await createSteadyCluster(3, defaults)
  const sets = members.clusters.map((cluster) => counters(cluster, 'votes'))
  const [a, b, c] = sets as [Counters, Counters, Counters]
  for (const set of sets) set.add('yes', 4)
  await allHave(sets, 'yes', 12)
  a.add('yes', 100)
  await Promise.all([a.delete('yes', { timeoutMs }), b.delete('yes', { timeoutMs })])
  t.deepEqual([a.get('yes'), a.entries()], [0, []])
  const deleted = a.delete('yes', { timeoutMs })
  c.add('yes', 1)
  await deleted
  c.add('yes', 10)
  await until(() => sets.every((set) => set.get('yes') === c.get('yes')))
  t.true([10, 11].includes(a.get('yes')))
})

test('sums stay exact through folds, partitions, leaves and restarts from disk', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-counters-'))
  const random = seeded(Number(process.env.SEED ?? 1))
  const members = await createTestCluster(3, (i) => ({
    ...defaults,
    storage: { path: join(directory, `${i}`) },
  }))
  t.teardown(() => members.stopAll().then(() => rmSync(directory, { recursive: true })))
  let [now, added] = [Date.now(), 0]
  const open = (cluster: Cluster) => new ClusterCounters(cluster, 'views', undefined, () => now)
  const places = members.clusters.map((cluster, index) => ({ index, cluster, set: open(cluster) }))
  const restart = async (place: number) => {
    const cluster = await members.add({ storage: { path: join(directory, `${place}`) } })
    await cluster.ready({ timeoutMs })
    places[place] = { index: members.clusters.length - 1, cluster, set: open(cluster) }
  }
  const sets = () => places.map(({ set }) => set)
  for (let step = 0; step < 12; step++, now += DAY / 3) {
    const place = Math.floor(random() * 3)
    const { index, cluster } = places[place] as (typeof places)[number]
    const dropped = () => members.running.reduce((sum, member) => sum + member.metrics().dropped.fault, 0)
    const droppedBefore = dropped()
    if (step % 4 === 1) members.isolate(index)
    for (const set of sets()) set.add('hits', 2)
    added += 6
    if (step % 4 === 3) await cluster.leave({ timeoutMs }).then(() => restart(place))
    for (const set of sets()) set.flush()
    if (step % 4 === 1) await until(() => dropped() > droppedBefore + 3)
    members.heal()
    await allHave(sets(), 'hits', added)
    const folded = Promise.all(sets().map(fold))
    for (const set of sets()) t.true(set.get('hits') <= added)
    await folded
  }
  await Promise.all(places.map(({ cluster }) => cluster.stop()))
  now += 7 * DAY
  for (const place of [0, 1, 2]) await restart(place)
  await allHave(sets(), 'hits', added)
  const first = places[0] as (typeof places)[number]
  // Locks resume after one lease, and this file's long leases outlast the 30 s for which a fold waits.
  await first.cluster.lock('resumed', () => {}, { timeoutMs })
  await fold(first.set)
  const { state } = first.cluster.namespace('counters/views')
  t.deepEqual(state.keys(), ['\0', 'hits\0'])
  await allHave(sets(), 'hits', added)
})

test('a member that is joining, or whose store has rejected entries, does not fold', async (t) => {
  await using cluster = await Cluster.start()
  let now = Date.now()
  const set = new ClusterCounters(cluster, 'views', undefined, () => now)
  const { state } = cluster.namespace('counters/views')
  set.add('hits')
  await until(() => state.size === 1)
  const [part = ''] = state.keys()
  now += 2 * DAY
  const health = cluster.health.bind(cluster)
  const full = { code: 'store-full', evidence: { refused: 1 } }
  for (const lacking of [{ ready: false }, { problems: [full] }]) {
    cluster.health = () => ({ ...health(), ...lacking }) as never
    await fold(set)
    t.deepEqual(state.keys(), [part])
  }
  cluster.health = health
  t.true(health().problems.some(({ code }) => code === 'counters-stalled'))
  state.set(`${part}-late`, '10')
  await fold(set)
  t.deepEqual([state.keys(), set.entries()], [['\0', 'hits\0'], [['hits', 11]]])
})

test('a counter set at its quota folds all counters', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  let now = Date.now()
  const set = new ClusterCounters(cluster, 'views', undefined, () => now)
  const { state } = cluster.namespace('counters/views')
  const addTo = async (prefix: string) => {
    const size = state.size + 40
    for (let i = 0; i < 40; i++) set.add(`${prefix}/${i}`)
    await until(() => state.size === size)
  }
  await addTo('old')
  now += 2 * DAY
  await fold(set)
  await addTo('old')
  await addTo('new')
  cluster.namespace('counters/views', { quota: { entriesMax: state.size } })
  now += 2 * DAY
  await fold(set)
  t.deepEqual([state.size, set.get('new/0'), set.get('old/0')], [81, 1, 2])
})

test('counters that fill their quota before their first fold can be deleted, and expire', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  let now = Date.now()
  const set = new ClusterCounters(cluster, 'views', DAY, () => now)
  const { state } = cluster.namespace('counters/views', { quota: { entriesMax: 5 } })
  for (let i = 0; i < 6; i++) set.add(`${i}`, 10 + i)
  t.throws(() => set.flush(), { code: 'ERR_HEARSAY_QUOTA' })
  t.deepEqual([await set.delete('0', { timeoutMs }), await set.delete('5', { timeoutMs })], [10, 15])
  t.deepEqual([set.get('0'), set.get('1'), set.get('5')], [0, 11, 0])
  t.throws(() => state.set('1\0', 1), { code: 'ERR_HEARSAY_QUOTA' }, 'no waiver is left open')
  for (let i = 0; i < 2; i++) {
    now += 2 * DAY
    await fold(set)
  }
  t.deepEqual(state.keys(), ['\0'])
  set.add('new')
  t.notThrows(() => set.flush())
})

test.serial(
  'a background flush yields to the event loop, and also writes what is added meanwhile',
  async (t) => {
    await using cluster = await Cluster.start({ logger: {} })
    const set = counters(cluster, 'views')
    const { state } = cluster.namespace('counters/views')
    const count = 8_000
    for (let i = 0; i < count; i++) set.add(`${i}`)
    while (state.keys({ prefix: '0\0' }).length === 0) await setImmediate()
    t.deepEqual(state.keys({ prefix: `${count - 1}\0` }), [])
    for (const key of ['0', `${count - 1}`, 'new']) set.add(key, 10)
    await until(() => state.keys({ prefix: 'new\0' }).length === 1)
    const stored = state.entries().reduce((sum, [, part]) => sum + Number(part), 0)
    t.is(stored, count + 30)
  },
)

test.serial('an addition to a full buffer writes only enough counters to make room', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const set = counters(cluster, 'views')
  for (let i = 0; i <= 100_000; i++) set.add(`${i}`)
  t.is(cluster.namespace('counters/views').state.keys().length, 256)
  t.deepEqual([set.get('0'), set.get('100000')], [1, 1])
  await cluster.stop()
})

test('a failed delete keeps the buffered additions, even if the buffer has filled up meanwhile', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const set = counters(cluster, 'views')
  cluster.namespace('counters/views', { quota: { entriesMax: 1 } })
  set.add('written')
  set.flush()
  for (let i = 0; i < 100_000; i++) set.add(`${i}`, 7)
  const deleted = set.delete('0', { signal: AbortSignal.abort() })
  set.add('late')
  await t.throwsAsync(deleted, { name: 'AbortError' })
  t.deepEqual([set.get('0'), set.get('late')], [7, 1])
  t.throws(() => set.add('more'), { code: 'ERR_HEARSAY_BUSY' })
  await cluster.stop()
})

test('counters that fill the store before their first fold expire, but not early', async (t) => {
  await using cluster = await Cluster.start({ limits: { entriesMax: 5 }, logger: {} })
  let now = Date.now()
  const set = new ClusterCounters(cluster, 'views', 3 * DAY, () => now)
  for (let i = 0; i < 5; i++) set.add(`${i}`)
  set.flush()
  for (const left of [5, 0]) {
    now += 2 * DAY
    await fold(set)
    t.is(set.entries().length, left)
  }
})

test('delete() returns the amount that it subtracts, so concurrent callers lose no addition', async (t) => {
  await using members = await createSteadyCluster(3, defaults)
  const sets = members.clusters.map((cluster) => counters(cluster, 'usage'))
  let [added, saved] = [0, 0]
  const add = (): void => {
    for (const set of sets) set.add('acme', 2)
    added += 6
  }
  const adding = setInterval(add, 5)
  // Declared last, so that it is disposed before the members.
  using _ = { [Symbol.dispose]: () => clearInterval(adding) }
  for (let round = 0; round < 10; round++) {
    const taken = sets.slice(1).map((set) => set.delete('acme', { timeoutMs }))
    add()
    for (const set of sets) set.flush()
    for (const amount of await Promise.all(taken)) saved += amount
  }
  clearInterval(adding)
  await members.converged({ timeoutMs })
  t.true(saved > 0)
  for (const set of sets) t.is(saved + set.get('acme'), added)
})

test('flush() writes buffered additions, and converged() waits for them', async (t) => {
  await using members = await createTestCluster(3, { logger: {} })
  const [first] = members.clusters as [Cluster]
  const sets = members.clusters.map((cluster) => counters(cluster, 'usage'))
  const [a] = sets as [Counters]
  a.add('flushed')
  a.flush()
  t.is(first.namespace('counters/usage').state.size, 1)
  for (let round = 1; round <= 5; round++) {
    for (const [index, set] of sets.entries()) set.add('acme', index + 1)
    await members.converged({ timeoutMs })
    for (const set of sets) t.is(set.get('acme'), 6 * round)
  }
  first.namespace('counters/usage', { quota: { entriesMax: 1 } })
  a.add('beyond')
  await t.throwsAsync(members.converged({ timeoutMs: 50 }), {
    message: /m0 cannot write its additions .*quota/,
  })
  await members.kill(0)
  t.throws(() => a.flush(), { code: 'ERR_HEARSAY_STOPPED' })
})

test('a member that leaves during process.exit writes its last additions', async (t) => {
  await using cluster = await Cluster.start(defaults)
  const url = (file: string) => JSON.stringify(new URL(`../../ts/${file}`, import.meta.url).href)
  const ended = await child(
    `
    import { counters } from ${url('counters/index.ts')}
    import { leaveNow } from ${url('operation/leave-now.ts')}
    const cluster = await Cluster.start({ seeds: ['${cluster.self.address}'] })
    await cluster.ready({ members: 2, timeoutMs: ${timeoutMs} })
    process.once('exit', () => leaveNow(cluster))
    counters(cluster, 'views').add('page', 5)
    process.exit()`,
    { withinMs: timeoutMs },
  )
  t.like(ended, { code: 0, stderr: '' })
  await allHave([counters(cluster, 'views')], 'page', 5)
})

test('the usage quota example of the guide is shared, and each side of a partition can use the remainder', async (t) => {
  const guide = readFileSync(new URL('../../docs/guides/counters.md', import.meta.url), 'utf8')
  const listing = /## Usage quotas.*?```js run\s+import [^\n]*(.*?)console\.log/s.exec(guide)?.[1]
  const load = new Function('counters', 'cluster', `return (async () => { ${listing}; return consume })()`)
  type Consume = (tenant: string, limit: number) => boolean
  await using members = await createTestCluster(3, defaults)
  const servers: Consume[] = await Promise.all(members.clusters.map((cluster) => load(counters, cluster)))
  const allowed = (server: number, tenant: string, calls: number) =>
    Array.from({ length: calls }).filter(() => servers[server]?.(tenant, 10)).length
  t.is(allowed(0, 'acme', 6), 6)
  await members.converged({ timeoutMs })
  members.isolate(2)
  t.deepEqual([allowed(1, 'acme', 20), allowed(2, 'acme', 20)], [4, 4])
  members.heal()
  await members.converged({ timeoutMs })
  t.deepEqual([allowed(0, 'acme', 20), allowed(0, 'other', 20)], [0, 10])
})

test('get() caches its sum, and sums stay exact beyond 2^53', async (t) => {
  await using cluster = await Cluster.start()
  const set = counters(cluster, 'bytes')
  const { state } = cluster.namespace('counters/bytes')
  const entries = state.entries.bind(state)
  let scans = 0
  state.entries = (options) => {
    scans++
    return entries(options) as never
  }
  const began = performance.now()
  for (const amount of [Number.MAX_SAFE_INTEGER, 2, Number.MAX_SAFE_INTEGER]) set.add('big', amount)
  await until(() => set.get('big') > 2 ** 53 && state.size === 1)
  for (let i = 0; i < 1_000; i++) set.get('big')
  t.true(scans <= 1 + (performance.now() - began) / 1_000, `${scans} scans`)
  for (let i = 0; i < 2; i++) set.add('big', -Number.MAX_SAFE_INTEGER)
  t.is(set.get('big'), 2)
})

test('entries() scans the state once, and agrees with get()', async (t) => {
  await using cluster = await Cluster.start()
  const set = counters(cluster, 'views')
  const { state } = cluster.namespace('counters/views')
  const stored = {
    '\0': 3,
    'folded\0': [5, '10'],
    'folded\x005\0run': '100',
    'folded\x006\0run': '1',
    'floored\x003\0run': '100',
    'floored\x004\0run': '2',
    'stray\0base': [5, '100'],
  }
  for (const [key, value] of Object.entries(stored)) state.set(key, value)
  for (let n = 0; n < 100; n++) set.add(`page/${n}`)
  set.flush()
  set.add('page/0')
  const scans = countCalls(state, 'entries')
  const entries = set.entries()
  t.deepEqual([scans(), entries.length], [1, 102])
  t.deepEqual(entries.slice(0, 3), [
    ['floored', 2],
    ['folded', 11],
    ['page/0', 2],
  ])
  t.deepEqual(
    entries,
    entries.map(([key]) => [key, set.get(key)]),
  )
})

test('invalid arguments throw a typed error, and malformed entries are ignored', async (t) => {
  await using cluster = await Cluster.start()
  const set = counters(cluster, 'views', { ttlMs: DAY })
  const [key, argument] = [{ code: 'ERR_HEARSAY_KEY' }, { code: 'ERR_HEARSAY_ARGUMENT' }]
  for (const wrong of ['', 'a\0b', 'x'.repeat(257), '\ud800', 1]) {
    t.throws(() => set.add(wrong as string), key)
    t.throws(() => set.get(wrong as string), key)
    await t.throwsAsync(set.delete(wrong as string), key)
  }
  for (const amount of [0.5, Number.NaN, 2 ** 53, '1', null])
    t.throws(() => set.add('a', amount as number), argument)
  t.throws(() => set.entries({ prefix: 'a\0' }), argument)
  for (const name of ['', 'x'.repeat(56), undefined])
    t.throws(() => counters(cluster, name as string), argument)
  t.throws(() => counters(cluster, 'views', { ttlMs: 1 }), argument)
  t.throws(() => counters(cluster, 'more', { ttl: 1 } as never), { code: 'ERR_HEARSAY_OPTION' })
  const { state } = cluster.namespace('counters/views')
  for (const stateKey of ['\0', 'a\0', 'a\x001\0run']) state.set(stateKey, { of: 'another version' })
  t.deepEqual([set.entries(), set.get('a')], [[], 0])
  t.true((cluster.metrics().malformed['counters/views'] ?? 0) > 0)
})
