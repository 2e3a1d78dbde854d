import test, { type ExecutionContext } from 'ava'
import type { Cluster, ClusterOptions } from '../../ts/index.ts'
import { gate } from '../support/gate.ts'
import { KEYS, ownerTable, Store, summaryOf, untilSettled, withStorage } from '../support/roster.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

/** Starts five members, of which the first `count` store the value 1 under every key. */
async function startStores(t: ExecutionContext, count: number, extra: ClusterOptions = {}) {
  const options = withStorage(t)
  const tc = await createSteadyCluster(5, (i) => ({ ...options(i), ...extra }))
  t.teardown(() => tc.stopAll())
  await settleVoters(tc.clusters)
  const stores = tc.clusters.map((cluster) => new Store(cluster))
  const store = (index: number) => stores[index] as Store
  const settled = (members: string) =>
    untilSettled(
      tc.running.map((one) => one.roster('users')),
      members,
    )
  const join = (index: number) => store(index).roster.join(store(index).fill)
  await Promise.all(stores.slice(0, count).map((_, index) => join(index)))
  await settled(['m0', 'm1', 'm2', 'm3', 'm4'].slice(0, count).join(' '))
  for (const key of KEYS) await store(0).write(key, 1)
  async function restart(index: number, disk: 'kept' | 'empty') {
    const cluster = await tc.restart(index, disk === 'kept' ? {} : options(`${index}-new`))
    stores[index] = new Store(cluster, disk === 'kept' ? store(index).disk : new Map())
    await cluster.ready({ members: tc.running.length, timeoutMs: 60_000 })
    await tc.converged()
  }
  /** The keys that fewer than two of their owners have. */
  const weakKeys = () =>
    KEYS.filter(
      (key) =>
        store(0)
          .roster.owners(key, 3)
          .filter((name) => store(Number(name[1])).disk.get(key)).length < 2,
    )
  return { tc, store, settled, join, restart, weakKeys }
}

const readAll = (store: Store) => Promise.all(KEYS.map((key) => store.read(key)))
const ONES = KEYS.map(() => 1)
const problemOf = (cluster: Cluster | undefined, code: string) =>
  cluster?.health().problems.find((problem) => problem.code === code)
const missingText = (cluster: Cluster | undefined) => problemOf(cluster, 'roster-member-missing')?.message

test.serial('restarts change nothing in a roster, and need no quorum', async (t) => {
  const { tc, store, join, restart } = await startStores(t, 3)
  const [{ version }, table] = [store(0).roster, ownerTable(store(0).roster)]
  for (const index of [0, 1]) {
    if (index === 0) await tc.clusters[index]?.leave()
    await restart(index, 'kept')
    t.true(tc.clusters[index]?.health().ready)
    await join(index)
    t.deepEqual([store(index).roster.version, store(4).roster.version], [version, version])
  }
  await tc.stopAll()
  const alone = (await tc.restart(0, { joinTimeoutMs: 10 })).roster('users')
  await alone.join(() => t.fail('there is nothing to copy'))
  t.deepEqual(ownerTable(alone), table)
  t.true(alone.accepts(version))
  t.is(missingText(tc.clusters[0]), "the roster 'users' is missing m1, m2")
})

test.serial(
  'a member that returns with an empty directory serves no read until it has copied its data',
  async (t) => {
    const { tc, store, settled, restart, weakKeys } = await startStores(t, 4)
    const table = ownerTable(store(0).roster)
    const readiness = () => tc.clusters.map((cluster) => cluster.health().ready)
    await restart(3, 'empty')
    t.deepEqual(readiness(), [true, true, true, false, true], 'before it joins')
    t.deepEqual(await readAll(store(0)), ONES, 'before it joins')
    const allowed = gate()
    await store(3).roster.join((change) => allowed.opened.then(() => store(3).fill(change)))
    await until(() => [0, 1, 2].every((index) => summaryOf(store(index).roster) === 'm0 m1 m2 m3:joining'))
    t.deepEqual(
      ownerTable(store(0).roster),
      table.map((owners) => owners.replace(/m3,|,m3/, '')),
    )
    t.deepEqual(await readAll(store(0)), ONES, 'while it copies')
    t.deepEqual(readiness(), [true, true, true, false, true], 'while it copies')
    t.like(problemOf(tc.clusters[0], 'roster-copy-lost'), {
      severity: 'warning',
      message:
        "the roster 'users' has lost the data of m3, and the change that copies it from the other owners is not complete",
    })
    allowed.open()
    await settled('m0 m1 m2 m3')
    t.false(readiness().includes(false))
    t.is(problemOf(tc.clusters[0], 'roster-copy-lost'), undefined)
    t.deepEqual(ownerTable(store(0).roster), table)
    t.deepEqual(weakKeys(), [])
  },
)

test.serial('a missing member blocks a change, and is reported, until it is removed', async (t) => {
  const { tc, store, settled, join, weakKeys } = await startStores(t, 4, DEFAULT_DETECTION)
  await tc.kill(3)
  await join(4)
  await until(
    () => missingText(tc.clusters[0]) === "the roster 'users' is missing m3, and its pending change waits",
  )
  await until(() =>
    store(0)
      .roster.members()
      .every(({ name, filling }) => filling === (name === 'm3')),
  )
  t.is(summaryOf(store(0).roster), 'm0 m1 m2 m3 m4:joining')
  await store(0).roster.remove('m3')
  await settled('m0 m1 m2 m4')
  t.is(missingText(tc.clusters[0]), undefined)
  t.deepEqual(weakKeys(), [])
})

test.serial(
  'the removal of two lost replicas completes once they return with empty directories',
  async (t) => {
    const { tc, store, settled, join, restart } = await startStores(t, 5, DEFAULT_DETECTION)
    const saved = KEYS.filter((key) => [0, 1, 2].some((index) => store(index).disk.get(key)))
    await Promise.all([tc.kill(3), tc.kill(4)])
    await store(0).roster.remove('m3')
    await store(0).roster.remove('m4')
    await until(() => [0, 1, 2].some((index) => store(index).roster.failures.length > 0))
    for (const index of [3, 4]) {
      await restart(index, 'empty')
      await join(index)
    }
    await settled('m0 m1 m2')
    for (const key of saved) t.is(await store(0).read(key), 1)
  },
)

test.serial(
  'only the majority of a partition changes a roster, and replicas reject an outdated caller',
  async (t) => {
    const { tc, store, settled, join } = await startStores(t, 3, DEFAULT_DETECTION)
    const coordinator = tc.clusters[0]?.voters()[0]?.name
    const [alone, joiner] = coordinator === 'm4' ? [3, 4] : [4, 3]
    const [{ version }, table] = [store(0).roster, ownerTable(store(0).roster)]
    tc.isolate(alone)
    await until(() => tc.clusters[alone]?.size === 1 && tc.clusters[0]?.size === 4)
    const error = await t.throwsAsync(store(alone).roster.remove('m0', { timeoutMs: 1_000 }))
    t.regex((error as { code?: string }).code ?? '', /ERR_HEARSAY_(NO_QUORUM|TIMEOUT)/)
    await join(joiner)
    await untilSettled(
      [0, 1, 2, joiner].map((index) => store(index).roster),
      `m0 m1 m2 m${joiner}`,
    )
    t.deepEqual([store(alone).roster.version, ownerTable(store(alone).roster)], [version, table])
    t.false([0, 1, 2].some((index) => store(index).roster.accepts(version)))
    tc.heal()
    await settled(`m0 m1 m2 m${joiner}`)
  },
)

test.serial('a change completes after a member that has filled was partitioned', async (t) => {
  const { tc, store, settled } = await startStores(t, 3, DEFAULT_DETECTION)
  const filling = () =>
    store(0)
      .roster.members()
      .flatMap(({ name, filling }) => (filling ? name : []))
      .join()
  const allowed = gate()
  await store(3).roster.join(() => allowed.opened)
  await until(() => filling() === 'm3')
  t.true(
    tc.clusters.every((cluster) => cluster.health().ready),
    'a new member has lost no data',
  )
  tc.isolate(2)
  await until(() => filling() === 'm2,m3')
  allowed.open()
  await until(() => filling() === 'm2')
  t.is(summaryOf(store(0).roster), 'm0 m1 m2 m3:joining')
  tc.heal()
  await settled('m0 m1 m2 m3')
})

test.serial('no read misses a write while members join and are removed', async (t) => {
  const { store, settled, join, weakKeys } = await startStores(t, 3)
  const acknowledged = new Map(KEYS.map((key) => [key, 1]))
  const counts = { calls: 0, reads: 0, missed: 0 }
  let isRunning = true
  async function load(client: Store) {
    while (isRunning) {
      const value = ++counts.calls
      const key = KEYS[value % KEYS.length] as string
      const before = acknowledged.get(key) ?? 0
      const read = await client.read(key).catch(() => undefined)
      if (read !== undefined) counts.reads++
      if (read !== undefined && read < before) counts.missed++
      if (value % 5 !== 0) continue
      await client.write(key, value).then(
        () => acknowledged.set(key, Math.max(value, acknowledged.get(key) ?? 0)),
        () => {},
      )
    }
  }
  t.teardown(() => {
    isRunning = false
  })
  const loads = [0, 1, 2, 3].map((index) => load(store(index)))
  await Promise.all([join(3), join(4)])
  await settled('m0 m1 m2 m3 m4')
  await Promise.all([store(0).roster.remove('m1'), store(3).roster.remove('m2')])
  await settled('m0 m3 m4')
  const { reads } = counts
  await until(() => counts.reads > reads + 3 * KEYS.length)
  isRunning = false
  await Promise.all(loads)
  t.is(counts.missed, 0)
  t.deepEqual(weakKeys(), [])
})
