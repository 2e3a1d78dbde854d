import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { divide } from '../../ts/coordination/lead-each/divide.ts'
import { nextDivision } from '../../ts/coordination/lead-each/planner.ts'
import { type Division, tenureId } from '../../ts/coordination/lead-each/records.ts'
import type { LeaderRuns } from '../../ts/coordination/leader-runs.ts'
import type { Locks } from '../../ts/coordination/lock.ts'
import { Cluster, type Held, type LeadingEach } from '../../ts/index.ts'
import { internalsOf } from '../../ts/internals.ts'
import { gate } from '../support/gate.ts'
import { seeded } from '../support/seeded.ts'
import { slowClock } from '../support/slow-clock.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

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
  t.deepEqual(cluster.metrics().failures.leader, { 'orders/*': 1 })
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
      rank: random(),
      isNew: random() < 0.5,
    }))
    const shares = divide(workers)
    const listed = new Set(workers.flatMap(({ accepts }) => [...accepts]))
    t.deepEqual(shares.flat().sort(), [...listed].sort(), `seed ${seed}`)
    const after = workers.map((worker, index) => ({ ...worker, previous: shares[index] ?? [] }))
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

test('a join moves keys only to the new worker, and a stop or a shorter list moves no others', (t) => {
  for (let seed = 1; seed <= 200; seed++) {
    const random = seeded(seed)
    const accepts = new Set(keysOf(1 + Math.floor(random() * 20)))
    let workers: Parameters<typeof divide>[0] = []
    /** Divides again, and lists the indexes of the workers that have gained a key, and that have lost one. */
    const step = () => {
      const shares = divide(workers)
      const indexes = (differs: (before: readonly string[], after: string[]) => boolean) =>
        workers.flatMap(({ previous }, index) => (differs(previous, shares[index] ?? []) ? index : []))
      const gained = indexes((before, after) => after.some((key) => !before.includes(key)))
      const lost = indexes((before, after) => before.some((key) => !after.includes(key)))
      workers = workers.map((worker, index) => ({ ...worker, previous: shares[index] ?? [], isNew: false }))
      return { gained, lost }
    }
    for (let index = 0; index < 6; index++) {
      workers = [...workers, { accepts, previous: [], rank: random(), isNew: true }]
      t.true(
        step().gained.every((taker) => taker === index),
        `seed ${seed}`,
      )
    }
    workers = workers.toSpliced(seed % 6, 1)
    t.deepEqual(step().lost, [], `seed ${seed}`)
    const [largest] = workers.toSorted((a, b) => b.previous.length - a.previous.length || a.rank - b.rank)
    accepts.delete(largest?.previous[0] ?? '')
    t.deepEqual(step().gained, [], `seed ${seed}`)
  }
})

test('jobs with one key spread over workers that join in turn', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as Three
  const record = recordWork()
  const join = (member: Cluster) => keysOf(12).map((name) => member.leadEach(name, [name], record.work))
  const count = (jobs: LeadingEach[]) => jobs.flatMap((job) => job.keys).length
  const first = join(a)
  await until(() => count(first) === 12)
  const second = join(b)
  await until(() => count(second) >= 3 && count(first) + count(second) === 12)
  await tc.converged()
  t.true(count(first) >= 3)
  t.is(record.overlaps, 0)
})

test('a worker whose list comes late takes a single key as a new one would, but only once', (t) => {
  // The seats are in the order of their ranks.
  const [early, late, incumbent] = ['00000000', '10000000', 'f0000000']
  let division: Division = {}
  const ownerWith = (lists: Record<string, string[]>) => {
    const workers = Object.entries(lists).map(([seat, keys]): Parameters<typeof nextDivision>[0][number] => [
      seat,
      { token: 1, accepts: new Set(keys) },
    ])
    division = nextDivision(workers, division)
    return Object.keys(lists).filter((seat) => division[tenureId(seat, 1)] === 'k')
  }
  t.deepEqual(ownerWith({ [incumbent]: ['k'], [early]: [], [late]: [] }), [incumbent])
  t.deepEqual(ownerWith({ [incumbent]: ['k'], [early]: ['k'], [late]: [] }), [early])
  t.deepEqual(ownerWith({ [incumbent]: ['k'], [early]: ['k'], [late]: ['k'] }), [early])
  t.deepEqual(ownerWith({ [incumbent]: ['k'], [early]: [], [late]: ['k'] }), [late])
  t.deepEqual(ownerWith({ [incumbent]: ['k'], [early]: ['k'], [late]: ['k'] }), [late])
})

test('the keys of a job fail under one name, and log few lines', async (t) => {
  const lines: object[] = []
  const warn = (fields: object, message: string) => message === 'a leader failed' && lines.push(fields)
  await using cluster = await Cluster.start({ logger: { warn } })
  const outage = gate()
  const failed = new Set<string>()
  const job = cluster.leadEach('orders', keysOf(60), async (key, held) => {
    if (failed.has(key)) return aborted(held)
    await outage.opened
    failed.add(key)
    throw new Error('no database')
  })
  await untilShares([job], [60])
  outage.open()
  await until(() => failed.size === 60)
  t.deepEqual(cluster.metrics().failures.leader, { 'orders/*': 60 })
  const problems = cluster.health().problems.filter(({ code }) => code === 'work-failing')
  t.regex(
    problems.map(({ message }) => message).join(),
    /^the leader of 'orders\/\*' [^,]* orders\/p\d+: no database [^,]*$/,
  )
  t.true(lines.length > 0 && lines.length < 15)
  await untilShares([job], [60])
})

test('the lists of a member have a limit together, and a stopped job frees its part', async (t) => {
  await using cluster = await Cluster.start()
  const stopping = new AbortController()
  const list = keysOf(10_000)
  const join = (name: string, keys: string[], signal?: AbortSignal) =>
    cluster.leadEach(name, keys, idle, { signal })
  const small = join('small', [])
  const jobs = keysOf(5).map((name) => join(name, list))
  join('signal', list, stopping.signal)
  const refused = { code: 'ERR_HEARSAY_ARGUMENT', message: /60000 keys together/ }
  t.throws(() => join('seventh', ['a']), refused)
  t.throws(() => small.setKeys(['a']), refused)
  jobs[0]?.setKeys(keysOf(10_000, 1))
  stopping.abort()
  const stopped = jobs.map((job) => job.stop())
  for (const job of jobs) job.setKeys(list)
  await Promise.all([
    ...stopped,
    ...keysOf(6)
      .map((name) => join(name, list))
      .map((job) => job.stop()),
  ])
})

for (const isStreaming of [false, true]) {
  test(`shutdown lets each key save its progress${isStreaming ? ', also beside a server that stays open' : ''}`, async (t) => {
    await using tc = await createSteadyCluster(3)
    const [a, b] = tc.clusters as Three
    const saved: string[] = []
    const job = a.leadEach('orders', keysOf(4), async (key, lock) => {
      await aborted(lock)
      await sleep(50)
      saved.push(await a.state.update(key, () => key, { lock }))
    })
    await untilShares([job], [4])
    // This server outlasts the functions, as one with an event stream would.
    const server = isStreaming ? { close: () => until(() => saved.length === 4).catch(() => {}) } : undefined
    await a.shutdown({ server, delayMs: 0, timeoutMs: isStreaming ? 16_000 : 600_000 })
    t.deepEqual(saved.sort(), keysOf(4))
    await until(() => b.state.size === 4)
  })
}

test('shutdown does not wait for a leader that watches only `valid`, and aborts other locks first', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const events: string[] = []
  const locked = cluster.lock('export', async (held) => {
    events.push('locked')
    await aborted(held)
  })
  const patient = cluster.lead('patient', () =>
    locked.then(() => cluster.state.update('saved', () => events.push('saved'))),
  )
  const deaf = cluster.lead('deaf', async (lock) => {
    while (lock.valid) await sleep(10, await cluster.state.update('n', () => 1, { lock }))
  })
  await until(() => patient.leads && deaf.leads && events.length === 1)
  await cluster.shutdown({ delayMs: 0, timeoutMs: 3_600_000 })
  t.deepEqual(events, ['locked', 'saved'])
})

test('a leader that keeps writing leaves part of the timeout to the leave', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const waits: number[] = []
  const job = cluster.lead('deaf', async ({ signal: _ }) => {
    for (;;) await sleep(10, await cluster.state.update('n', () => 1))
  })
  await until(() => job.leads)
  const internals = internalsOf(cluster)
  const runs = internals.leaderRuns as LeaderRuns
  const untilFinished = runs.untilFinished.bind(runs)
  runs.untilFinished = (deadline) => {
    waits.push(deadline)
    return untilFinished(deadline)
  }
  await cluster.shutdown({ delayMs: 0, timeoutMs: 500 })
  t.deepEqual(
    waits.map((deadline) => Math.round((internals.shutdownDeadline ?? 0) - deadline)),
    [100],
  )
})

test('no error counts after the abort, whatever its name', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const job = cluster.lead('poller', async (held) => {
    await aborted(held)
    throw Object.assign(new Error('canceled'), { name: 'CanceledError' })
  })
  await until(() => job.leads)
  // Unlike `stop`, this ends the term but not the candidacy's loop.
  await cluster.shutdown({ delayMs: 0 })
  await job.stop()
  t.deepEqual(cluster.metrics().failures.leader, {})
})

/** Returns a function that ends all locks of a member, as the expiry of its lease does. */
function prepareLeaseLoss(member: Cluster): () => void {
  const locks = internalsOf(member).locks as Locks
  const deliver = locks.deliver.bind(locks)
  const requests: number[] = []
  locks.deliver = (event) => {
    if (event.type === 'lockGranted') requests.push(event.request)
    deliver(event)
  }
  return () => {
    for (const request of requests.splice(0)) {
      nativeOf(member).unlock(request)
      deliver({ type: 'lockLost', request })
    }
  }
}

/** Starts workers whose functions hang after the abort if `hanging` has their `worker/key`. */
function startHangingWorkers(members: Cluster[], listOf: (index: number) => string[]) {
  const [hanging, running, query] = [new Set<string>(), [] as string[], gate()]
  const loseLease = members.map(prepareLeaseLoss)
  const jobs = members.map((member, index) =>
    member.leadEach('orders', listOf(index), async (key, held) => {
      const id = `${index}/${key}`
      running.push(id)
      await aborted(held)
      if (hanging.delete(id)) await query.opened
      running.splice(running.indexOf(id), 1)
    }),
  ) as [LeadingEach, LeadingEach]
  return { jobs, hanging, running, loseLease, finish: query.open }
}

test('workers that each have a hung function run all keys after they lose their leases', async (t) => {
  await using tc = await createSteadyCluster(2, { logger: {} })
  const { jobs, hanging, running, loseLease, finish } = startHangingWorkers(tc.clusters, () => keysOf(8))
  await untilShares(jobs, [4, 4])
  for (const [index, job] of jobs.entries()) hanging.add(`${index}/${job.keys[0]}`)
  for (const lose of loseLease) lose()
  await untilShares(jobs, [4, 4])
  t.deepEqual([running.length, new Set(running).size], [10, 10], 'no key runs twice in one worker')
  const stopped = Promise.all(jobs.map((job) => job.stop())).then(() => running.length)
  await until(() => running.length === 2)
  await tc.converged()
  finish()
  t.is(await stopped, 0)
})

test('a worker with a hung function gets only keys that no other lists, until it recovers', async (t) => {
  await using tc = await createSteadyCluster(2, { logger: {} })
  const listOf = (index: number) => (index === 0 ? [...keysOf(7), 'own'] : keysOf(7))
  const { jobs, hanging, loseLease, finish } = startHangingWorkers(tc.clusters, listOf)
  await untilShares(jobs, [4, 4])
  hanging.add(`0/${jobs[0].keys.find((key) => key !== 'own')}`)
  loseLease[0]?.()
  await untilShares(jobs, [1, 7])
  t.deepEqual(jobs[0].keys, ['own'])
  finish()
  await untilShares(jobs, [4, 4])
})

test.serial(
  'a function that ignores its signal is reported, and one that only runs long is not',
  async (t) => {
    await using cluster = await Cluster.start({ logger: {} })
    const query = gate()
    const job = cluster.leadEach('orders', keysOf(3), (key, held) =>
      key === 'p0' ? query.opened : aborted(held),
    )
    await untilShares([job], [3])
    const skipMinute = slowClock(t)
    const stuck = () =>
      cluster.health().problems.flatMap(({ code, message }) => (code === 'work-stuck' ? message : []))
    skipMinute()
    job.setKeys(['p2'])
    await until(() => cluster.leader('orders/p1') === undefined)
    await sleep(0)
    t.deepEqual(stuck(), [])
    skipMinute()
    t.deepEqual(stuck(), ["the function of 'orders/p0' still runs 30 s after its signal was aborted"])
    t.true(cluster.health().ready)
    query.open()
    await until(() => stuck().length === 0)
  },
)
