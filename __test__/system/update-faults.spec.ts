import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster, HearsayError, State } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'
import { untilAllVote } from '../support/voters.ts'
// @ts-expect-error a script without types
import { wallClock } from './trials/wall-clock.mjs'

type Three = [Cluster, Cluster, Cluster]
const increment = (n = 0) => n + 1
const directory = mkdtempSync(join(tmpdir(), 'hearsay-update-'))
test.after.always(() => rmSync(directory, { recursive: true }))

for (const [recipe, aheadS] of [
  ['update', 0],
  ['update', 8],
  ['set', 0],
  ['delete', 0],
  ['fenced update', 8],
] as const) {
  // Each test has its own clock, which needs Linux and a C compiler.
  const clock = aheadS > 0 ? wallClock(mkdtempSync(join(directory, 'clock-'))) : undefined
  const pausable = aheadS > 0 && clock === undefined ? test.skip : unix
  pausable(
    `a holder that is paused before its ${recipe} overwrites nothing, with a clock ${aheadS} s ahead`,
    async (t) => {
      await using tc = await createTestCluster(2, { profile: 'lan' })
      const [a, b] = tc.clusters as Three
      const add = (cluster: Cluster) =>
        recipe === 'update'
          ? cluster.state.update('orders', increment)
          : cluster.lock('orders', (lock) => cluster.state.update('orders', increment, { lock }))
      await add(a)
      const script = new URL('update-faults.process.ts', import.meta.url)
      const holder = await MemberProcess.forTest(t, script, { SEED: a.self.address, ...clock?.env })
      clock?.setAhead(holder.child.pid, aheadS)
      const outcome = holder.call('run', recipe)
      // The holder sends a message just before it pauses.
      await Promise.race([once(holder.child, 'message'), outcome])
      for (let i = 0; i < 10; i++) await add(i % 2 ? a : b)
      holder.child.kill('SIGCONT')
      t.deepEqual(await outcome, { code: 'ERR_HEARSAY_LOCK_LOST', mayHaveRun: false, value: 11 })
      t.deepEqual([a.state.get('orders'), b.state.get('orders')], [11, 11])
    },
  )
}

test('update and spread outlast the detection of a vanished host in every profile', async (t) => {
  const tryProfile = async (profile: 'local' | 'lan' | 'wan') => {
    await using tc = await createTestCluster(3, { profile, logger: {} })
    const [a, b] = tc.clusters as Three
    await a.state.update('orders', increment)
    await untilAllVote(tc.clusters)
    tc.isolate(2)
    const fenced = a.lock('report', async (lock) => {
      a.state.set('report', 'done', { lock })
      await a.state.spread('report')
    })
    await Promise.all([fenced, a.state.update('orders', increment)])
    t.deepEqual([b.state.get('orders'), b.state.get('report'), a.size], [2, 'done', 2], profile)
  }
  await Promise.all([tryProfile('local'), tryProfile('lan'), tryProfile('wan')])
})

test('an update that times out names the silent member and changes nothing', async (t) => {
  await using tc = await createTestCluster(3, { failureDetector: { patienceMs: 600_000 } })
  const [a, b, c] = tc.clusters as Three
  await a.state.update('orders', increment)
  await untilAllVote(tc.clusters)
  tc.isolate(2)
  const never = () => t.fail('the function ran')
  const silent = await t.throwsAsync<HearsayError>(a.state.update('orders', never, { timeoutMs: 3_000 }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message: "update of 'orders' failed: timed out after 3000 ms: no answer from m2. Nothing was changed.",
  })
  t.false(silent.mayHaveRun)
  tc.heal()
  t.is(await b.state.update('orders', increment), 2)
  t.is(c.state.get('orders'), 2)
})

test('the minority of a partition rejects updates, and continues from the majority afterwards', async (t) => {
  await using tc = await createTestCluster(3)
  const [a, , c] = tc.clusters as Three
  await a.state.update('orders', increment)
  const rejected = async (): Promise<HearsayError> =>
    c.state.update('orders', () => t.fail('the function ran'), { timeoutMs: 1_000 }).catch((error) => error)
  await c.state.update('orders', increment)
  await untilAllVote(tc.clusters)
  tc.isolate(2)
  t.is(await a.state.update('orders', increment), 3)
  const { code, mayHaveRun } = await rejected()
  t.true(code === 'ERR_HEARSAY_NO_QUORUM' || code === 'ERR_HEARSAY_TIMEOUT')
  t.false(mayHaveRun)
  tc.heal()
  t.is(await c.state.update('orders', increment, { timeoutMs: 90_000 }), 4)
})

test('a call that is cancelled after its write says that it may have run, and counts once', async (t) => {
  await using tc = await createTestCluster(3)
  const [a, b] = tc.clusters as Three
  const controller = new AbortController()
  const call = a.state.update(
    'orders',
    (n = 0) => {
      tc.isolate(2)
      setImmediate(() => controller.abort())
      return n + 1
    },
    { signal: controller.signal },
  )
  t.like(await t.throwsAsync(call), { code: 'ABORT_ERR', mayHaveRun: true })
  tc.heal()
  t.is(await b.state.update('orders', increment), 2)
})

test('leave lets the current round finish, and rejects the calls behind it', async (t) => {
  await using tc = await createTestCluster(3)
  const [a, b] = tc.clusters as Three
  await b.state.update('orders', increment)
  let leaving: Promise<unknown> | undefined
  let behind: Promise<unknown> | undefined
  const current = a.state.update('orders', (n) => {
    behind = a.state.update('orders', increment).catch((error) => error)
    leaving = a.leave({ timeoutMs: 30_000 })
    return n + 1
  })
  t.is(await current, 2)
  t.like(await behind, { code: 'ERR_HEARSAY_STOPPED', mayHaveRun: false })
  await leaving
  t.is(await b.state.update('orders', increment), 3)
})

test('stop during a round rejects its call, which may have run', async (t) => {
  await using tc = await createTestCluster(2)
  const [a] = tc.clusters as Three
  const call = a.state.update('orders', () => {
    tc.isolate(1)
    setImmediate(() => void a.stop())
    return 1
  })
  t.like(await t.throwsAsync(call), { code: 'ERR_HEARSAY_STOPPED', mayHaveRun: true })
})

test('a key keeps its expiry time through updates on any member, and gets a new one when it is created again', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters as Three
  await a.state.update('lasting', increment)
  t.is(await a.state.update('lasting', increment, { ttlMs: 1 }), 2)
  await a.state.update('window', increment, { ttlMs: 1_000 })
  // If an update renewed or dropped the TTL, the count would never start over.
  await until(async () => (await b.state.update('window', increment, { ttlMs: 3_600_000 })) === 1, {
    everyMs: 50,
  })
  await sleep(1_100)
  t.deepEqual([a.state.get('window'), a.state.get('lasting')], [1, 2])
})

test('an update with keepTtl false replaces or removes the expiry on all members, unless its function throws', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters.map((member) => member.namespace('jobs').state) as [State, State]
  const replace = { keepTtl: false }
  await a.update('shortened', increment, { ttlMs: 3_600_000 })
  await a.update('untouched', increment)
  // Calls that are made together share a round, so a slow machine cannot let the first TTL expire.
  await Promise.allSettled([
    a.update('extended', increment, { ttlMs: 500 }),
    a.update('extended', increment, { ...replace, ttlMs: 3_600_000 }),
    a.update('extended', increment, { ttlMs: 1 }),
    a.update('untouched', () => JSON.parse('{'), { ...replace, ttlMs: 1 }),
  ])
  a.set('permanent', 0, { ttlMs: 2_000 })
  await a.update('permanent', () => 1, replace)
  t.is(await b.update('shortened', increment, { ...replace, ttlMs: 2_100 }), 2)
  await until(() => !a.has('shortened') && !b.has('shortened'))
  for (const state of [a, b])
    t.deepEqual(Object.fromEntries(state.entries()), { extended: 3, permanent: 1, untouched: 1 })
})
