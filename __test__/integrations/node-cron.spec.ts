import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { runCoordinator } from '../../ts/integrations/node-cron.js'
import { createTestCluster } from '../../ts/testing.js'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.js'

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

  const askedAt = Date.now()
  before.push(...(await a.call<string[]>('runs')))
  await a.kill()
  const killedAt = Date.now()
  /** Whether the killed server may have taken this run after its last report. */
  const isUnreported = (time: string): boolean =>
    Date.parse(time) > askedAt - 1_000 && Date.parse(time) <= killedAt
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
  await using tc = await createTestCluster(3)
  const [a, b, c] = tc.clusters.map((cluster: Cluster) => runCoordinator(cluster, { noOverlap: true })) as [
    ReturnType<typeof runCoordinator>,
    ReturnType<typeof runCoordinator>,
    ReturnType<typeof runCoordinator>,
  ]
  const key = (task: string, minute: number): string => `${task}:${new Date(minute * 60_000).toISOString()}`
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
