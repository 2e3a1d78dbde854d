// One member's trouble must not stop the atomic updates of the others.
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { type Cluster, type HearsayError, type Held, type Leader, REMOVE } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'
import { untilAllVote } from '../support/voters.ts'

type Five = [Cluster, Cluster, Cluster, Cluster, Cluster]
const increment = (n = 0) => n + 1
const profile = 'lan'
/** For updates whose duration is not the subject. A loaded machine can exceed the default timeout. */
const patient = { timeoutMs: 100_000 }

/**
 * Starts a member that blocks its event loop at this step of an update. Returns a function that unblocks it
 * and resolves with its outcome.
 */
async function blocked(t: ExecutionContext, seed: Cluster, step: string): Promise<() => Promise<unknown>> {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-update-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const file = join(directory, 'unblock')
  const script = new URL('update-blocked.process.ts', import.meta.url)
  const member = await MemberProcess.forTest(t, script, { SEED: seed.self.address })
  const outcome = member.call('update', step, file)
  await Promise.race([once(member.child, 'message'), outcome])
  return () => {
    writeFileSync(file, '')
    return outcome
  }
}

for (const [step, other, outcome] of [
  ['after its call', 2, 3],
  ['in its function', 2, { code: 'ERR_HEARSAY_LOCK_LOST', mayHaveRun: false }],
  ['after its write', 3, 2],
] as const) {
  test(`a caller that blocks its event loop ${step} does not keep the key`, async (t) => {
    await using tc = await createTestCluster(2, { profile })
    const [a] = tc.clusters as Five
    const unblock = await blocked(t, a, step)
    t.is(await a.state.update('orders', increment, patient), other)
    t.deepEqual(await unblock(), { outcome, runs: 1 })
  })
}

test('a function that outlasts the lock of its key takes effect if no other caller has changed the key', async (t) => {
  await using tc = await createTestCluster(2, { profile })
  const [a] = tc.clusters as Five
  const unblock = await blocked(t, a, 'in its function')
  await sleep(4_000)
  t.deepEqual(await unblock(), { outcome: 2, runs: 1 })
  t.is(a.state.get('orders'), 2)
})

for (const [loop, idleMs] of Object.entries({ busy: 0, idle: 4_000 })) {
  test(`health() reports an update that a blocked event loop delays: ${loop} event loop`, async (t) => {
    await using tc = await createTestCluster(2, { profile })
    const script = new URL('update-blocked.process.ts', import.meta.url)
    const member = await MemberProcess.forTest(t, script, { SEED: (tc.clusters as Five)[0].self.address })
    t.deepEqual(await member.call('report', idleMs), [false, true, false])
  })

  test(`health() does not blame an earlier block for a slow update: ${loop} event loop`, async (t) => {
    await using tc = await createTestCluster(2, { profile, logger: {} })
    const script = new URL('update-blocked.process.ts', import.meta.url)
    const member = await MemberProcess.forTest(t, script, { SEED: (tc.clusters as Five)[0].self.address })
    for (const index of [0, 1]) tc.isolate(index)
    t.false(await member.call('reportEarlierBlock', idleMs))
  })
}

test('a failed link stops the updates of its two ends only, and both report it', async (t) => {
  await using tc = await createTestCluster(5, { profile, logger: {} })
  const [a, b, c, d, e] = tc.clusters as Five
  await a.state.update('orders', increment, patient)
  const unreachable = (member: Cluster) =>
    member
      .health()
      .problems.flatMap((problem) => (problem.code === 'member-unreachable' ? [problem.member] : []))
  await untilAllVote(tc.clusters)
  tc.cut(3, 4)
  const stuck = [d, e].map(({ state }) => state.update('orders', increment, { timeoutMs: 180_000 }))
  for (let n = 2; n < 11; n++)
    t.is(await ([a, b, c][n % 3] as Cluster).state.update('orders', increment, patient), n)
  await until(() => unreachable(d).length > 0 && unreachable(e).length > 0)
  t.deepEqual(tc.clusters.map(unreachable), [[], [], [], ['m4'], ['m3']])
  // On a loaded machine, a call can time out before it has its lock or the other members' answers.
  await until(async () => {
    const call = d.state.update('other', increment, { timeoutMs: 3_000 })
    const { message } = await t.throwsAsync(call, {
      code: 'ERR_HEARSAY_TIMEOUT',
      message: /Nothing was changed/,
    })
    return /no answer from m4\. Nothing was changed/.test(message)
  })
  tc.heal()
  t.deepEqual((await Promise.all(stuck)).sort(), [11, 12])
  await until(() => tc.clusters.flatMap(unreachable).length === 0)
})

test('a write that a failed link has interrupted is confirmed once the link is back', async (t) => {
  await using tc = await createTestCluster(3, { profile, logger: {} })
  const [a, b, c] = tc.clusters as Five
  await a.state.update('orders', increment, patient)
  const call = b.state.update(
    'orders',
    (n) => {
      tc.cut(1, 2)
      return n + 1
    },
    patient,
  )
  await until(() => b.health().problems.some(({ code }) => code === 'member-unreachable'))
  tc.heal()
  t.deepEqual([await call, c.state.get('orders')], [2, 2])
})

test('updates continue beside a member without room, whose own calls name the cause', async (t) => {
  await using tc = await createTestCluster(2, { profile, logger: {} })
  const [a, b] = tc.clusters as Five
  await a.state.update('old', increment, patient)
  const full = await tc.add({ limits: { entriesMax: 1 } })
  await until(() => full.state.has('old'))
  for (const n of [1, 2, 3]) t.is(await (n % 2 ? a : b).state.update('new', increment, patient), n)
  const large = 'x'.repeat(100_000)
  t.is(await a.state.update('large', () => large, patient), large)
  t.is(await a.state.update('large', () => REMOVE, patient), undefined)
  t.is(await full.state.update('old', increment, patient), 2)
  const error = await t.throwsAsync<HearsayError>(
    full.state.update('new', () => t.fail('the function ran'), patient),
    { code: 'ERR_HEARSAY_STORE_FULL', message: /no room for the value on m2/ },
  )
  t.false(error.mayHaveRun)
  t.deepEqual([full.state.has('new'), b.state.get('new')], [false, 3])
})

test('health() reports updates that wait for a value which no live member has, until the key is set', async (t) => {
  await using tc = await createTestCluster(2, { profile, logger: {} })
  const [a, b] = tc.clusters as Five
  await a.state.update('old', increment, patient)
  const full = await tc.add({ limits: { entriesMax: 1 } })
  await until(() => full.state.has('old'))
  await untilAllVote(tc.clusters)
  t.is(await a.state.update('new', increment, patient), 1)
  await a.leave()
  await b.leave()
  const late = await tc.add({ seeds: [full.self.address] })
  const isReported = () => late.health().problems.some(({ code }) => code === 'update-value-missing')
  const waiting = late.state.update('new', increment, { timeoutMs: 120_000 })
  await until(isReported)
  late.state.set('new', 10)
  await until(() => !isReported())
  // The member without room is one of two voters, so the write has no quorum.
  await t.throwsAsync(waiting, { code: 'ERR_HEARSAY_STORE_FULL' })
})

test('after a partition, all members name the leader of the side with the quorum', async (t) => {
  await using tc = await createTestCluster(3, { profile, logger: {} })
  const [a, b, c] = tc.clusters as Five
  const work = ({ signal }: Held): Promise<void> => sleep(1e6, undefined, { signal })
  const leaders = () => tc.clusters.map((member) => member.leader('task')?.member.name)
  await a.lock('first', () => {})
  await untilAllVote(tc.clusters)
  c.lead('task', work)
  await until(() => leaders().every((name) => name === 'm2'))
  b.lead('task', work)
  tc.isolate(2)
  await until(() => leaders().join() === 'm1,m1,')
  tc.heal()
  await until(() => leaders().every((name) => name === 'm1'))
  const { token } = b.leader('task') as Leader
  await b.stop()
  // Wait for a higher token: m0 may still have the announcement that m2 withdrew during the partition.
  await until(() => (a.leader('task')?.token ?? 0) > token)
  t.is(a.leader('task')?.member.name, 'm2')
  t.is(c.leader('task')?.token, a.leader('task')?.token)
})
