import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type Held, type LeaderChange } from '../../ts/index.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

type Three = [Cluster, Cluster, Cluster]
const untilAborted = ({ signal }: Held): Promise<void> => sleep(1e6, undefined, { signal, ref: false })

/** Runs for leader and resolves with the lock once elected. Leads until the signal aborts. */
const elected = (space: Pick<Cluster, 'lead'>, task: string): Promise<Held> =>
  new Promise((resolve) => {
    space.lead(task, (held) => {
      resolve(held)
      return untilAborted(held)
    })
  })

async function nextLeader(changes: AsyncIterator<LeaderChange>): Promise<string | undefined> {
  return (await changes.next()).value.leader?.member.name
}

extendLeases()
staggerTests()

test('a leader fences set, delete and update with its lock, in and across namespaces', async (t) => {
  await using cluster = await Cluster.start()
  await using other = await Cluster.start()
  const jobs = cluster.namespace('jobs')
  for (const space of [cluster, jobs]) {
    const lock = await elected(space, 'scheduler')
    for (const { state } of [cluster, jobs]) {
      state.set('report', 'done', { lock })
      t.true(state.delete('report', { lock }))
      t.is(await state.update('cursor', () => lock.token, { lock }), lock.token)
    }
    t.throws(() => other.state.set('report', 1, { lock }), { code: 'ERR_HEARSAY_ARGUMENT' })
    await lock.release()
    const lost = { code: 'ERR_HEARSAY_LOCK_LOST', message: /the lock 'scheduler' is no longer held/ }
    for (const { state } of [cluster, jobs]) {
      t.throws(() => state.set('cursor', 0, { lock }), lost)
      t.throws(() => state.delete('cursor', { lock }), lost)
      await t.throwsAsync(
        state.update('cursor', () => 0, { lock }),
        lost,
      )
      t.deepEqual(state.entries(), [['cursor', lock.token]])
    }
    t.is(space.leader('scheduler'), undefined, 'a released lock ends the leadership')
  }
})

test('a non-candidate sees each leader, including one elected before it joined', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, c] = tc.clusters as Three
  const changes = c.watchLeader('scheduler')
  t.is(await nextLeader(changes), undefined)
  const first = a.lead('scheduler', untilAborted)
  t.is(await nextLeader(changes), 'm0')
  const second = elected(b, 'scheduler')
  await first.stop()
  const { token } = await second
  t.is((await nextLeader(changes)) ?? (await nextLeader(changes)), 'm1')
  const newcomer = await tc.add()
  for (const member of [a, b, c, newcomer]) {
    await until(() => member.leader('scheduler')?.token === token)
    t.like(member.leader('scheduler')?.member, { name: 'm1', address: b.self.address })
  }
  t.deepEqual([c.state.size, c.state.keys()], [0, []])
  // Until the withdrawal of m0 has replicated, its announcement would reappear when m1 leaves.
  await tc.converged({ timeoutMs: 60_000 })
  await b.leave()
  t.is(await nextLeader(changes), undefined)
  await c.leave()
  t.true((await changes.next()).done)
  t.throws(() => c.leader('scheduler'), { code: 'ERR_HEARSAY_STOPPED' })
})

test('tasks with similar names or in different namespaces have separate leaders', async (t) => {
  await using cluster = await Cluster.start()
  const space = cluster.namespace('n'.repeat(64))
  const long = 'é'.repeat(128)
  const changes = space.watchLeader(long)
  t.is(await nextLeader(changes), undefined)
  const [own, spaced] = [await elected(cluster, 'job-1'), await elected(space, long)]
  t.is(await nextLeader(changes), cluster.self.name)
  t.deepEqual([cluster.leader('job-1')?.token, space.leader(long)?.token], [own.token, spaced.token])
  t.deepEqual(
    [cluster.leader('job'), cluster.leader(long), space.leader('job-1')],
    [undefined, undefined, undefined],
  )
})

test('watchLeader() ends on abort, timeout or break, and rejects invalid arguments', async (t) => {
  await using cluster = await Cluster.start()
  const controller = new AbortController()
  const aborted = cluster.watchLeader('task', { signal: controller.signal })
  await aborted.next()
  const waiting = aborted.next()
  controller.abort()
  await t.throwsAsync(waiting, { code: 'ABORT_ERR' })
  await t.throwsAsync(cluster.watchLeader('task', { signal: controller.signal }).next(), {
    code: 'ABORT_ERR',
  })
  const seen: LeaderChange[] = []
  for await (const change of cluster.watchLeader('task', { timeoutMs: 1 })) seen.push(change)
  t.deepEqual(seen, [{ leader: undefined }])
  const left = cluster.watchLeader('task')
  for await (const _ of left) break
  t.true((await left.next()).done)
  for (const call of ['leader', 'watchLeader'] as const) {
    t.throws(() => cluster[call](''), { code: 'ERR_HEARSAY_KEY' })
    t.throws(() => cluster[call](7 as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  }
  t.throws(() => cluster.watchLeader('task', { timeout: 1 } as never), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('a member whose store is full still leads, but is not announced', async (t) => {
  await using cluster = await Cluster.start({ limits: { entriesMax: 1 }, logger: {} })
  cluster.state.set('only', 1)
  t.true((await elected(cluster, 'task')).valid)
  t.is(cluster.leader('task'), undefined)
})
