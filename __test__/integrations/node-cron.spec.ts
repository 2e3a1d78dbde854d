import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster, ShutdownOptions } from '../../ts/index.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { internalsOf } from '../../ts/internals.ts'
import { child } from '../support/child.ts'
import { gate } from '../support/gate.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { slowClock } from '../support/slow-clock.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, OUTLASTS_STALL_MS } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

staggerTests()

test('each scheduled run happens once, even when a server is killed or leaves', async (t) => {
  const a = await MemberProcess.forTest(t, new URL('./node-cron.process.ts', import.meta.url))
  const env = { SEED: await a.call<string>('address') }
  const [b, c] = await Promise.all([
    MemberProcess.forTest(t, new URL('./node-cron.process.ts', import.meta.url), env),
    MemberProcess.forTest(t, new URL('./node-cron.process.ts', import.meta.url), env),
  ])
  const live = [a, b, c]
  await Promise.all(live.map((server) => server.call('members', 3)))
  await Promise.all(live.map((server) => server.call('schedule')))

  /** The runs of servers that were killed. */
  const before: string[] = []
  const runs = async (count: number): Promise<string[]> => {
    const all = async (): Promise<string[]> =>
      before.concat(...(await Promise.all(live.map((one) => one.call<string[]>('runs')))))
    await until(async () => (await all()).length >= count, { everyMs: 50 })
    return all()
  }
  const initial = await runs(3)
  t.is(new Set(initial).size, initial.length)

  const skippedByKilled = await a.call<string[]>('skipped')
  before.push(...(await a.call<string[]>('runs')))
  await a.kill()
  const killedAt = Date.now()
  /** Whether the killed server may have taken this run after its last report. */
  const isUnreported = (time: string): boolean =>
    !skippedByKilled.includes(time) && Date.parse(time) <= killedAt
  live.shift()
  const later = await runs(initial.length + 3)
  t.is(new Set(later).size, later.length)

  // A run that one server skips happens on another, even if a server leaves at that moment.
  await b.call('leave')
  await runs(later.length + 2)
  const skipped = (await Promise.all(live.map((one) => one.call<string[]>('skipped')))).flat()
  t.true(skipped.length > 0)
  // Wait for later runs, by which time the skipped ones have finished elsewhere.
  const all = await runs(later.length + 5)
  t.is(new Set(all).size, all.length)
  t.deepEqual(
    skipped.filter((time) => !all.includes(time) && !isUnreported(time)),
    [],
  )
})

test('noOverlap skips a run while the previous one is still running on another server', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a, b, c] = tc.clusters.map((cluster: Cluster) => runCoordinator(cluster, { noOverlap: true })) as [
    ReturnType<typeof runCoordinator>,
    ReturnType<typeof runCoordinator>,
    ReturnType<typeof runCoordinator>,
  ]
  const key = (task: string, minute: number): string => `${task}:${new Date(minute * 60_000).toISOString()}`
  await settleVoters(tc.clusters)
  t.true(await a.shouldRun(key('sync', 1), 0))
  t.false(await b.shouldRun(key('sync', 2), 0))
  t.true(await b.shouldRun(key('other', 2), 0))
  await a.onComplete(key('sync', 1))
  await a.onComplete(key('unknown', 1))
  // Another member can find a lock taken for a moment after its release, so wait for the release to arrive.
  await tc.clusters[1]?.namespace('node-cron').lock('sync', () => {})
  t.true(await b.shouldRun(key('sync', 3), 0))
  // The lock is released when its holder dies.
  await tc.kill(1)
  let minute = 4
  while (!(await c.shouldRun(key('sync', minute), 0))) minute++
  t.true(await a.shouldRun(key('another', minute), 0))
})

const timeoutMs = 600_000
const runOf = (task: string | number, minute = 0): string =>
  `${task}:${new Date(minute * 60_000).toISOString()}`

/** Starts a shutdown. `closing` resolves when its delay has passed. */
function shutDown(cluster: Cluster): { closing: Promise<void>; done: Promise<void> } {
  const { open, opened } = gate()
  return {
    closing: opened,
    done: cluster.shutdown({ server: { close: async () => open() }, delayMs: 0, timeoutMs }),
  }
}

test.serial('a draining server leaves runs to another server, even if its clock is ahead', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.running as [Cluster, Cluster]
  const [draining, staying] = [runCoordinator(a), runCoordinator(b)]
  await Promise.all([a.claim('first'), b.claim('second')])
  // A draining server yields a run for only 2 s.
  slowClock(t)
  const { done } = shutDown(a)
  const keys = [1, 2, 3, 4].map((task) => runOf(task))
  const early = Promise.all(keys.map((key) => draining.shouldRun(key, 0)))
  await a.claim('begun after those runs')
  t.deepEqual(await Promise.all(keys.map((key) => staying.shouldRun(key, 0))), [true, true, true, true])
  t.deepEqual(await early, [false, false, false, false])
  await done
})

for (const [situation, size, schedulers] of [
  ['a single server drains', 1, 1],
  ['all servers drain', 3, 3],
  ['the only scheduling server drains', 2, 1],
] as const) {
  test(`each run finishes once while ${situation}`, async (t) => {
    await using tc = await createSteadyCluster(size)
    const finished: number[] = []
    const serve = async (cluster: Cluster): Promise<void> => {
      const coordinator = runCoordinator(cluster, { noOverlap: true })
      const { done } = shutDown(cluster)
      const run = async (task: number): Promise<void> => {
        if (!(await coordinator.shouldRun(runOf(task), 0))) return
        await sleep(200)
        if (cluster.health().live) finished.push(task)
        await coordinator.onComplete(runOf(task))
      }
      await Promise.all([done, ...[1, 2, 3, 4].map(run)])
    }
    for (const cluster of tc.running) await cluster.lock('first', () => {})
    await Promise.all(tc.running.slice(0, schedulers).map(serve))
    t.deepEqual(finished.sort(), [1, 2, 3, 4])
  })
}

test('during a shutdown, a running job keeps its lock and can update the state, and no new job starts', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.running as [Cluster, Cluster]
  const [draining, staying] = [runCoordinator(a, { noOverlap: true }), runCoordinator(b, { noOverlap: true })]
  t.true(await draining.shouldRun(runOf('sync'), 0))
  const { closing, done } = shutDown(a)
  await closing
  t.false(await staying.shouldRun(runOf('sync', 1), 0))
  t.false(await draining.shouldRun(runOf('other'), 0))
  await a.state.update('synced', () => true)
  await draining.onComplete(runOf('sync'))
  await done
  t.false(await draining.shouldRun(runOf('other'), 0))
  t.true(await staying.shouldRun(runOf('other'), 0))
  t.true(b.state.get('synced'))
})

test('a leader steps down after the last request, while the shutdown still waits for a job', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.running as [Cluster, Cluster]
  const [closing, request, checkpoint] = [gate(), gate(), gate()]
  const steps: string[] = []
  const election = a.lead('poller', async ({ signal }) => {
    await once(signal, 'abort')
    steps.push(signal.reason.code)
    await checkpoint.opened
    steps.push('checkpoint')
  })
  await until(() => election.leads)
  a.lead('poller', () => steps.push('elected while leaving'))
  b.lead('poller', ({ signal }) => {
    steps.push('successor')
    return once(signal, 'abort')
  })
  const coordinator = runCoordinator(a)
  t.true(await coordinator.shouldRun(runOf('backup'), 0))
  const close = (): Promise<void> => {
    closing.open()
    return request.opened
  }
  const done = a.shutdown({ server: { close }, delayMs: 0, timeoutMs })
  await closing.opened
  await a.state.update('by the request', () => true)
  t.true(election.leads)
  request.open()
  await a.state.update('by the job', () => true)
  t.false(election.leads)
  checkpoint.open()
  await until(() => steps.includes('successor'))
  await coordinator.onComplete(runOf('backup'))
  await done
  t.deepEqual(steps, ['ERR_HEARSAY_LOCK_LOST', 'checkpoint', 'successor'])
})

test('a shutdown aborts the locks from before a running job, and spares those of the job', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.running as [Cluster, Cluster]
  const granted = gate()
  const consumer = a.lock('consumer', async ({ signal }) => {
    granted.open()
    await once(signal, 'abort')
    return signal.reason.code
  })
  await granted.opened
  const earlier = await a.lock('earlier')
  const coordinator = runCoordinator(a, { noOverlap: true })
  t.true(await coordinator.shouldRun(runOf('backup'), 0))
  const ofJob = await a.lock('of the job')
  const { done } = shutDown(a)
  await until(() => earlier.signal.aborted)
  t.is(await consumer, 'ERR_HEARSAY_LOCK_LOST')
  await b.lock('consumer', () => {})
  t.false(ofJob.signal.aborted)
  t.false(await runCoordinator(b, { noOverlap: true }).shouldRun(runOf('backup', 1), 0))
  await coordinator.onComplete(runOf('backup'))
  await Promise.all([earlier.release(), ofJob.release(), done])
})

test.serial('in a container with a grace period of 10 s, jobs get 8 s unless timeoutMs is set', async (t) => {
  const { env } = process
  t.teardown(() => {
    process.env = env
  })
  const jobTimeoutMs = async (variables: object, options?: ShutdownOptions): Promise<number[]> => {
    await using tc = await createSteadyCluster(1)
    const [a] = tc.running as [Cluster]
    const timeouts: number[] = []
    internalsOf(a).schedulers.push({ drain: async (ms) => void timeouts.push(ms), busySince: () => 0 })
    process.env = { container: 'podman', ...variables }
    await a.shutdown({ delayMs: 10, ...options })
    process.env = env
    return timeouts
  }
  t.deepEqual(await jobTimeoutMs({}), [7_990])
  t.deepEqual(await jobTimeoutMs({}, { timeoutMs: 10_000 }), [10_000])
  t.deepEqual(await jobTimeoutMs({ KUBERNETES_SERVICE_HOST: '127.0.0.1' }), [10_000])
})

test('a server whose leave waits for a leader claims no run', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.running as [Cluster, Cluster]
  const work = gate()
  const election = a.lead('poller', () => work.opened)
  await until(() => election.leads)
  const left = a.leave({ timeoutMs })
  t.false(await runCoordinator(a, { noOverlap: true }).shouldRun(runOf('sync'), 0))
  t.true(await runCoordinator(b, { noOverlap: true }).shouldRun(runOf('sync'), 0))
  work.open()
  await left
})

test('a shutdown warns of a job that outlasts timeoutMs, and leaves', async (t) => {
  const warnings: object[] = []
  await using tc = await createSteadyCluster(1, { logger: { warn: (fields) => warnings.push(fields) } })
  const [a] = tc.running as [Cluster]
  const coordinator = runCoordinator(a, { noOverlap: true })
  t.true(await coordinator.shouldRun(runOf('backup'), 0))
  await a.shutdown({ delayMs: 0, timeoutMs: 50 })
  t.like(
    warnings.find((fields) => 'oldest' in fields),
    { count: 1, oldest: runOf('backup') },
  )
  t.false(a.health().live)
  await t.notThrowsAsync(coordinator.onComplete(runOf('backup')))
})

test('a coordinator bootstraps the voters before its first run, unless it has minMembers', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [a] = tc.running as [Cluster]
  t.true(await runCoordinator(a, { minMembers: 1 }).shouldRun(runOf('backup'), 0))
  t.deepEqual(a.voters(), [])
  runCoordinator(a)
  await until(() => a.voters().length === 1)
})

test('noOverlap waits for the first lock, and rejects instead of skipping silently', async (t) => {
  await using tc = await createSteadyCluster(1, { locks: { bootstrap: 'manual' }, logger: {} })
  const [a] = tc.running as [Cluster]
  const options = { minMembers: 1, noOverlap: true }
  const waiting = runCoordinator(a, { ...options, timeoutMs }).shouldRun(runOf('backup'), 0)
  const impatient = runCoordinator(a, { ...options, timeoutMs: OUTLASTS_STALL_MS })
  await t.throwsAsync(impatient.shouldRun(runOf('report'), 0), { message: /^no lock 'report'/ })
  await a.bootstrapLocks({ timeoutMs })
  t.true(await waiting)
})

const unlessWindows = process.platform === 'win32' ? test.skip : test
unlessWindows('a coordinator works in a working directory that was removed', async (t) => {
  const { code, stdout, stderr } = await child(`
    import { mkdtempSync, rmdirSync } from 'node:fs'
    import { tmpdir } from 'node:os'
    import { runCoordinator } from './ts/integrations/node-cron.ts'
    const directory = mkdtempSync(tmpdir() + '/hearsay-removed-')
    process.chdir(directory)
    rmdirSync(directory)
    const cluster = await Cluster.start()
    console.log(await runCoordinator(cluster).shouldRun('backup:2030-01-31T03:00:00.000Z', 0))
    await cluster.leave()`)
  t.deepEqual([code, stdout], [0, 'true\n'], stderr)
})
