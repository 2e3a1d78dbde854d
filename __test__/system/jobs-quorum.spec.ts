// Cron jobs with default options, when a partition or lost hosts take the quorum away.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type Problem } from '../../ts/index.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { freeAddress, holdPort } from '../support/ports.mjs'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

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

test('a run that waits for the first lock starts late, and no jobs count as stopped', async (t) => {
  await using tc = await createTestCluster(1, { locks: { bootstrap: 'manual' }, logger: {} })
  const [cluster] = tc.clusters as [Cluster]
  const codes: string[] = []
  cluster.on('problem', ({ code }) => codes.push(code))
  const run = runCoordinator(cluster).shouldRun(runOf(0), 0)
  // As if the last seed started 12 s after the first.
  await sleep(12_000)
  await cluster.bootstrapLocks()
  t.true(await run)
  t.false(codes.includes('jobs-stopped'))
})

test('a retired seed stops jobs before the first lock, and the remedy works from code', async (t) => {
  const { port, server, socket } = await holdPort()
  t.teardown(() => void [server.close(), socket.close()])
  const seeds = [await freeAddress(), await freeAddress(), `127.0.0.1:${port}`]
  const start = (bind?: string) => Cluster.start({ bind, seeds, logger: {} })
  const members = await Promise.all([start(seeds[0]), start(seeds[1])])
  t.teardown(() => Promise.all(members.map((member) => member.stop())).then())
  const { shouldRun } = runCoordinator(members[0])
  await until(() => jobsStopped(members[0]) !== undefined)
  t.regex(jobsStopped(members[0])?.message ?? '', new RegExp(`:${port}`))

  const { plan } = await members[0].recoverQuorum()
  await members[0].recoverQuorum({ confirm: plan })
  await until(() => jobsStopped(members[0]) === undefined)
  t.true(await shouldRun(runOf(0), 0))
})

test('a missing storage directory stops jobs after a restart, and the remedy works from code', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-jobs-'))
  const storageOf = (index: number) => ({ storage: { path: join(directory, `${index}`) } })
  const tc = await createTestCluster(3, (index) => ({ profile: 'lan', logger: {}, ...storageOf(index) }))
  t.teardown(() => tc.stopAll().then(() => rmSync(directory, { recursive: true })))
  await settleVoters(tc.clusters)
  t.true(await runCoordinator(tc.clusters[0] as Cluster).shouldRun(runOf(0), 0))
  await tc.converged({ timeoutMs: 60_000 })
  await Promise.all(tc.clusters.map((cluster) => cluster.state.flush()))
  // A power cut: no member sees another exit.
  tc.partition([0], [1], [2])
  await Promise.all([0, 1, 2].map((index) => tc.kill(index)))
  tc.heal()

  const [restarted] = await Promise.all([tc.restart(0), tc.restart(1)])
  const { shouldRun } = runCoordinator(restarted)
  await until(() => jobsStopped(restarted) !== undefined)
  t.regex(jobsStopped(restarted)?.message ?? '', /m2/)
  await restarted.forceLeave('m2')
  await until(() => jobsStopped(restarted) === undefined)
  t.deepEqual([await shouldRun(runOf(0), 0), await shouldRun(runOf(1), 0)], [false, true])
})
