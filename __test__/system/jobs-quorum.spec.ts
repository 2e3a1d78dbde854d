// Cron jobs with default options, when a partition or lost hosts take the quorum away.
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster, Problem } from '../../ts/index.js'
import { runCoordinator } from '../../ts/integrations/node-cron.js'
import { createTestCluster } from '../../ts/testing.js'
import { until } from '../support/until.js'
import { settleVoters } from '../support/voters.js'

const runOf = (second: number): string => `bill:${new Date(second * 1_000).toISOString()}`

const jobsStopped = (cluster: Cluster): Problem | undefined =>
  cluster.health().problems.find(({ code }) => code === 'jobs-stopped')

test('with default options, no run starts twice in a partition or at its end', async (t) => {
  await using tc = await createTestCluster(3, { profile: 'lan', logger: {} })
  const [alone, ...majority] = tc.clusters as [Cluster, Cluster, Cluster]
  const coordinators = tc.clusters.map((cluster) => runCoordinator(cluster))
  await settleVoters(tc.clusters)
  const runs: Promise<boolean[]>[] = []
  const scheduleUntil = async (isDone: () => boolean): Promise<void> => {
    for (; !isDone(); await sleep(500)) {
      const key = runOf(runs.length)
      runs.push(Promise.all(coordinators.map(({ shouldRun }) => shouldRun(key, 0).catch(() => false))))
    }
  }
  await scheduleUntil(() => runs.length === 2)
  await Promise.all(runs)

  tc.isolate(0)
  await scheduleUntil(() => jobsStopped(alone) !== undefined)
  t.true(await runCoordinator(majority[0]).shouldRun('on the majority side:', 0))
  t.true(await runCoordinator(alone, { minMembers: 1 }).shouldRun('without a quorum:', 0))
  tc.heal()
  await scheduleUntil(() => tc.clusters.every((cluster) => jobsStopped(cluster) === undefined))

  const starts = (await Promise.all(runs)).map((results) => results.filter(Boolean).length)
  t.deepEqual(starts, Array(runs.length).fill(1))
})

test('after the loss of most hosts, stopped jobs are printed, and the remedy works from code', async (t) => {
  const printed: string[] = []
  const { write } = process.stderr
  process.stderr.write = (text: string) => printed.push(text) > 0
  t.teardown(() => Object.assign(process.stderr, { write }))
  await using tc = await createTestCluster(3, { profile: 'lan' })
  const [survivor] = tc.clusters as [Cluster]
  const { shouldRun } = runCoordinator(survivor)
  await settleVoters(tc.clusters)
  t.true(await shouldRun(runOf(0), 0))

  tc.isolate(0)
  await Promise.all([tc.kill(1), tc.kill(2)])
  await until(() => survivor.size === 1)
  t.false(await shouldRun(runOf(0), 0), 'a known claim needs no quorum')
  await t.throwsAsync(survivor.claim('report', { timeoutMs: 10_000 }), {
    code: 'ERR_HEARSAY_NO_QUORUM',
    message: /the claim of 'report' needs a quorum: .*m1.*`minMembers: 1`/,
  })
  await until(() => printed.some((line) => /no cron jobs.*m1.*recoverQuorum.*`minMembers: 1`/.test(line)))
  t.is(jobsStopped(survivor)?.severity, 'error')

  const { plan } = await survivor.recoverQuorum()
  t.like(await survivor.recoverQuorum({ confirm: plan }), { status: 'recovered' })
  await until(() => jobsStopped(survivor) === undefined)
  t.deepEqual([await shouldRun(runOf(0), 0), await shouldRun(runOf(1), 0)], [false, true])
})

test('a coordinator reports a missing quorum before its first run', async (t) => {
  await using tc = await createTestCluster(1, { locks: { bootstrap: 'manual' }, logger: {} })
  const [cluster] = tc.clusters as [Cluster]
  const { shouldRun } = runCoordinator(cluster)
  await until(() => jobsStopped(cluster) !== undefined)
  t.regex(jobsStopped(cluster)?.remedy ?? '', /bootstrapLocks/)
  await cluster.bootstrapLocks()
  await until(() => jobsStopped(cluster) === undefined)
  t.true(await shouldRun(runOf(0), 0))
})
