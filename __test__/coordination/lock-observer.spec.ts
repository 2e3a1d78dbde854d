import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type Held } from '../../ts/index.ts'
import { faults } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases, OUTLASTS_STALL_MS } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { untilAllVote } from '../support/voters.ts'

type Fields = Record<string, unknown>

/** Returns a logger that records the lines about locks and leaders. */
function logged() {
  const lines: Fields[] = []
  const keep = (level: string) => (fields: object, message: string) => {
    if (/^(elected leader|stepped down as leader|lock lost)$/.test(message))
      lines.push({ level, message, ...fields })
  }
  return { lines, logger: { info: keep('info'), warn: keep('warn') } }
}

const untilAborted = ({ signal }: Held): Promise<void> => sleep(1e6, undefined, { signal })
const series = (cluster: Cluster): string[] => cluster.prometheus().split('\n')

extendLeases()
staggerTests()

test('a partitioned leader logs the lost lock and its step down, and the gauge moves to the new leader', async (t) => {
  const { lines, logger } = logged()
  await using a = await Cluster.start({ name: 'a', logger })
  await using b = await Cluster.start({ name: 'b', logger, seeds: [a.self.address] })
  await using c = await Cluster.start({ name: 'c', logger, seeds: [a.self.address] })
  await Promise.all([a, b, c].map((cluster) => cluster.waitFor({ members: 3 })))
  const first = c.lead('closer', untilAborted)
  await until(() => first.leads)
  const held = await c.lock('invoice')
  const second = b.lead('closer', untilAborted)
  t.true(series(c).includes('hearsay_leader{task="closer"} 1'))
  t.true(series(b).includes('hearsay_leader{task="closer"} 0'))

  await untilAllVote([a, b, c])
  faults(c).cut([a.self.address, b.self.address])
  await until(() => second.leads && lines.length >= 5)
  const of = (self: string, message: string): Fields[] =>
    lines.filter((line) => line.self === self && line.message === message)
  t.like(of('c', 'elected leader'), [{ level: 'info', task: 'closer' }])
  t.like(of('c', 'stepped down as leader'), [{ level: 'info', task: 'closer', reason: 'lock-lost' }])
  t.like(of('b', 'elected leader'), [{ task: 'closer' }])
  t.like(
    of('c', 'lock lost').sort((x, y) => Number(x.token) - Number(y.token)),
    [
      { level: 'warn', key: 'closer', leads: true },
      { level: 'warn', key: 'invoice', leads: false, token: held.token },
    ],
  )
  await held.release()
  t.is(lines.length, 5)
  for (const line of [
    'hearsay_leader{task="closer"} 0',
    'hearsay_locks_lost_total 2',
    'hearsay_locks_held 0',
  ]) {
    t.true(series(c).includes(line), line)
  }
  t.true(series(b).includes('hearsay_leader{task="closer"} 1'))
  await c.stop()
})

test('each kind of step-down is logged with its reason, and none counts as a lost lock', async (t) => {
  const { lines, logger } = logged()
  await using a = await Cluster.start({ name: 'a', logger, tags: { role: 'cron' } })
  await using alone = await Cluster.start({ name: 'alone', logger })
  a.lead('returns', () => {})
  a.lead('throws', () => Promise.reject(new Error('no')))
  const stopped = a.namespace('jobs').lead('stops', untilAborted)
  const candidacies = [
    stopped,
    a.lead('tagged', untilAborted, { filter: { tags: { role: 'cron' } } }),
    a.lead('leaves', untilAborted),
    alone.lead('crashes', untilAborted),
  ]
  // The first reason of each task, because a leader that has returned is elected again.
  const reasons = () =>
    Object.fromEntries(
      lines
        .filter((line) => line.reason)
        .map((line) => [line.task, line.reason])
        .reverse(),
    )
  await until(() => candidacies.every((candidacy) => candidacy.leads) && Object.keys(reasons()).length === 2)
  t.is(a.metrics().leaders['jobs/stops'], 1)
  await stopped.stop()
  t.false('jobs/stops' in a.metrics().leaders)
  await a.updateTags({})
  await until(() => 'tagged' in reasons())
  await Promise.all([a.leave(), alone.stop()])
  t.deepEqual(reasons(), {
    returns: 'returned',
    throws: 'threw',
    stops: 'stopped',
    tagged: 'tags-changed',
    leaves: 'leaving',
    crashes: 'stopped',
  })
  for (const cluster of [a, alone]) {
    t.is(cluster.metrics().locks.lost, 0)
    t.notRegex(cluster.prometheus(), /^hearsay_leader.* 1$/m)
  }
})

test('held and waiting locks are counted, and waits are timed by outcome', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  const held = await a.lock('key')
  const waiting = a.lock('key', () => a.metrics().locks)
  t.deepEqual(a.metrics().locks, { held: 1, waiting: 1, lost: 0 })
  await t.throwsAsync(a.lock('key', { timeoutMs: 30 }))
  await held.release()
  t.deepEqual(await waiting, { held: 1, waiting: 0, lost: 0 })
  await a.namespace('billing').lock('key', () => {})
  for (const line of [
    'hearsay_locks_held 0',
    'hearsay_locks_waiting 0',
    'hearsay_lock_wait_seconds_count{space="",outcome="ok"} 2',
    'hearsay_lock_wait_seconds_count{space="",outcome="error"} 1',
    'hearsay_lock_wait_seconds_count{space="billing",outcome="ok"} 1',
  ]) {
    t.true(series(a).includes(line), line)
  }
})

test.serial(
  'a lock that expires while the event loop is blocked is logged once, even if it is released first',
  async (t) => {
    const { lines, logger } = logged()
    await using a = await Cluster.start({ name: 'a', logger, locks: { blockedMaxMs: OUTLASTS_STALL_MS } })
    const held = await a.lock('key')
    const blocker = new Int32Array(new SharedArrayBuffer(4))
    while (held.valid) Atomics.wait(blocker, 0, 0, 50)
    await held.release()
    // The addon's loss event must not add a second line. It arrives before the next grant.
    await a.lock('next', () => {})
    t.like(lines, [{ message: 'lock lost', key: 'key' }])
    t.is(a.metrics().locks.lost, 1)
  },
)

test('the leader gauge has a bounded number of series', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  const candidacies = Array.from({ length: 300 }, (_, n) => a.lead(`shard ${n}`, untilAborted))
  await until(() => candidacies.every((candidacy) => candidacy.leads))
  const { leaders } = a.metrics()
  t.deepEqual([Object.keys(leaders).length, leaders['']], [257, 44])
})
