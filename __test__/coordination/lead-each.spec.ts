import { once } from 'node:events'
import test from 'ava'
import { divide } from '../../ts/coordination/lead-each/divide.js'
import { Cluster, type Held, type LeadingEach } from '../../ts/index.js'
import { seeded } from '../support/seeded.js'
import { staggerTests } from '../support/stagger.js'
import { createSteadyCluster, extendLeases } from '../support/steady.js'
import { until } from '../support/until.js'

type Three = [Cluster, Cluster, Cluster]

const keysOf = (count: number, from = 0) => Array.from({ length: count }, (_, i) => `p${from + i}`)
const aborted = ({ signal }: Held) => (signal.aborted ? undefined : once(signal, 'abort'))
const idle = (_key: string, held: Held) => aborted(held)
const untilShares = (jobs: LeadingEach[], sizes: number[]) =>
  until(() => `${jobs.map((job) => job.keys.length).sort()}` === `${sizes}`)

/** Counts the starts of a work function, and those that began while the same key was running. */
function recordWork(finish: () => unknown = () => {}) {
  const record = {
    running: new Set<string>(),
    starts: 0,
    overlaps: 0,
    async work(key: string, held: Held) {
      record.starts++
      if (record.running.has(key)) record.overlaps++
      record.running.add(key)
      await aborted(held)
      await finish()
      record.running.delete(key)
    },
  }
  return record
}

extendLeases()
staggerTests()

test('only callers get keys, and a join or a stop moves only the keys that it must', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, observer] = tc.clusters as Three
  const record = recordWork()
  const join = (member: Cluster) => member.leadEach('orders', keysOf(12), record.work)
  const first = join(a)
  await untilShares([first], [12])
  const second = join(b)
  await untilShares([first, second], [6, 6])
  const third = join(await tc.add())
  await untilShares([first, second, third], [4, 4, 4])
  t.is(record.starts, 12 + 6 + 4)

  for (const key of second.keys) await until(() => observer.leader(`orders/${key}`)?.member.name === 'm1')
  t.deepEqual(
    b.metrics().leaders,
    Object.fromEntries(second.keys.map((key) => [`orders/${key}`, 1])),
    'the seat and the planner have no series',
  )

  // The first worker is the planner, so its successor must continue from its plan.
  await tc.converged()
  await first.stop()
  t.deepEqual(first.keys, [])
  await untilShares([second, third], [6, 6])
  await b.shutdown({ delayMs: 0 })
  await untilShares([third], [12])
  t.like(record, { starts: 22 + 4 + 6, overlaps: 0 })
  t.deepEqual([a.metrics().failures.leader, observer.state.size], [{}, 0])
})

test('a key moves only after its function has settled, and does not hold up the others', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as Three
  const slow = new AbortController()
  const first = a.leadEach('orders', keysOf(3), async (key, held) => {
    await aborted(held)
    if (key === 'p0') await once(slow.signal, 'abort')
  })
  await untilShares([first], [3])
  let isStopped = false
  const stopped = first.stop().then(() => {
    isStopped = true
  })
  const second = b.leadEach('orders', keysOf(3), idle)
  await untilShares([second], [2])
  t.deepEqual([second.keys.sort(), isStopped], [['p1', 'p2'], false])
  slow.abort()
  await stopped
  await untilShares([second], [3])
})

test('a key goes only to a member that lists it, and setKeys restarts no key that stays', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as Three
  const record = recordWork()
  const first = a.leadEach('orders', ['old', 'both', 'both'], record.work)
  await untilShares([first], [2])
  const second = b.leadEach('orders', new Set(['both', 'new', '__proto__']), record.work)
  await untilShares([first, second], [2, 2])
  t.deepEqual([first.keys.sort(), second.keys.sort()].flat(), ['both', 'old', '__proto__', 'new'])
  first.setKeys(['both', 'next'])
  await until(() => record.running.has('next') && !record.running.has('old'))
  t.is(record.starts, 5)
  first.setKeys([])
  await until(() => second.keys.includes('both'))
  t.deepEqual([first.keys, record.overlaps], [[], 0])
})

test('names and namespaces are separate, the lock fences writes, and a signal stops a worker', async (t) => {
  await using cluster = await Cluster.start()
  const shop = cluster.namespace('shop')
  const stopping = new AbortController()
  const write = (key: string, lock: Held) => {
    shop.state.set(key, lock.token, { lock })
    return aborted(lock)
  }
  const jobs = [
    cluster.leadEach('orders', ['a'], idle),
    cluster.leadEach('order', ['a'], idle),
    shop.leadEach('orders', ['a'], write, { signal: stopping.signal }),
  ]
  await untilShares(jobs, [1, 1, 1])
  t.is(shop.leader('orders/a')?.token, shop.state.get('a') as number)
  stopping.abort()
  await until(() => shop.leader('orders/a') === undefined)
  await untilShares(jobs, [0, 1, 1])
})

test('a function that throws or returns starts again, and only the error counts as a failure', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const tokens = { throws: [] as number[], returns: [] as number[] }
  cluster.leadEach('orders', Object.keys(tokens), (key, held) => {
    if (tokens[key as 'throws'].push(held.token) > 1) return aborted(held)
    if (key === 'throws') throw new Error('no database')
    return undefined
  })
  await until(() => tokens.throws.length + tokens.returns.length === 4)
  for (const [first = 0, second = 0] of Object.values(tokens)) t.true(second > first)
  t.deepEqual(cluster.metrics().failures.leader, { 'orders/throws': 1 })
})

test('the keys of a stopped worker are taken over while the state is full', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { entriesMax: 40 }, logger: {} })
  const [a, b] = tc.clusters as Three
  const first = a.leadEach('orders', keysOf(4), idle)
  await untilShares([first], [4])
  const second = b.leadEach('orders', keysOf(4), idle)
  await untilShares([first, second], [2, 2])
  await tc.converged()
  t.throws(() => keysOf(40).map((key) => b.state.set(key, 1)), { code: 'ERR_HEARSAY_STORE_FULL' })
  await first.stop()
  await untilShares([second], [4])
})

test('invalid arguments throw typed errors, and an invalid list leaves the old one', async (t) => {
  await using cluster = await Cluster.start()
  function* endless() {
    for (;;) yield 'same'
  }
  const job = cluster.leadEach('n'.repeat(128), ['k'.repeat(127)], idle)
  const lists = [undefined, null, 4, 'abc', {}, Promise.resolve([]), [1], [''], ['\ud800'], endless()]
  const call = (...args: unknown[]) => Reflect.apply(cluster.leadEach, cluster, args)
  for (const list of [...lists.slice(0, -1), keysOf(10_001)])
    t.throws(() => call('orders', list, idle), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const list of lists) t.throws(() => job.setKeys(list as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const name of [undefined, 7, 'a/b', '\ud800'])
    t.throws(() => call(name, [], idle), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const name of ['', 'n'.repeat(129)]) t.throws(() => call(name, [], idle), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => job.setKeys(['k'.repeat(128)]), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => call('orders', [], {}, idle), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const options of [{ filter: {} }, { signal: true }, 5])
    t.throws(() => call('orders', [], idle, options), { code: 'ERR_HEARSAY_OPTION' })
  await untilShares([job], [1])
  await cluster.stop()
  await job.stop()
  t.throws(() => call('orders', [], idle), { code: 'ERR_HEARSAY_STOPPED' })
})

test('a small valueBytesMax lowers the limit of keys, and their length does not matter', async (t) => {
  await using cluster = await Cluster.start({ limits: { valueBytesMax: 1_024 } })
  const keys = keysOf(33).map((key) => key.padEnd(200, '.'))
  t.throws(() => cluster.leadEach('orders', keys, idle), { message: /at most 32 keys.*valueBytesMax/ })
  await untilShares([cluster.leadEach('orders', keys.slice(1), idle)], [32])
})

test('a division places each key once, is stable, and is as even as the lists allow', (t) => {
  for (let seed = 1; seed <= 200; seed++) {
    const random = seeded(seed)
    const all = keysOf(Math.floor(random() * 40))
    const some = () => all.filter(() => random() < 0.5)
    const workers = Array.from({ length: 1 + (seed % 7) }, () => ({
      accepts: new Set(random() < 0.5 ? all : some()),
      previous: random() < 0.5 ? [] : some(),
    }))
    const shares = divide(workers)
    const listed = new Set(workers.flatMap(({ accepts }) => [...accepts]))
    t.deepEqual(shares.flat().sort(), [...listed].sort(), `seed ${seed}`)
    const after = workers.map(({ accepts }, index) => ({ accepts, previous: shares[index] ?? [] }))
    const isMisplaced = (key: string, { accepts, previous }: (typeof after)[number]) =>
      !accepts.has(key) ||
      after.some((other) => other.accepts.has(key) && other.previous.length + 2 <= previous.length)
    t.deepEqual(
      after.flatMap((worker) => worker.previous.filter((key) => isMisplaced(key, worker))),
      [],
      `seed ${seed}`,
    )
    t.deepEqual(divide(after), shares, `seed ${seed}`)
  }
})
