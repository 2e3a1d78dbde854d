import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { runCoordinator } from '../../ts/integrations/node-cron.js'
import { createTestCluster } from '../../ts/testing.js'
import { Process } from '../support/process.js'
import { until } from '../support/until.js'

test('a task of node-cron runs once for each time, also after a server was killed and while one leaves', async (t) => {
  const a = await Process.start(t, new URL('./node-cron.process.ts', import.meta.url))
  const near = { SEED: await a.call<string>('address') }
  const [b, c] = await Promise.all([
    Process.start(t, new URL('./node-cron.process.ts', import.meta.url), near),
    Process.start(t, new URL('./node-cron.process.ts', import.meta.url), near),
  ])
  const living = [a, b, c]
  await Promise.all(living.map((server) => server.call('members', 3)))
  await Promise.all(living.map((server) => server.call('schedule')))

  /** Runs of servers that have ended. */
  const before: string[] = []
  const runs = async (least: number): Promise<string[]> => {
    const all = async (): Promise<string[]> =>
      before.concat(...(await Promise.all(living.map((one) => one.call<string[]>('runs')))))
    await until(async () => (await all()).length >= least, { everyMs: 50 })
    return all()
  }
  const whole = await runs(3)
  t.is(new Set(whole).size, whole.length)

  before.push(...(await a.call<string[]>('runs')))
  await a.end('SIGKILL')
  living.shift()
  const later = await runs(whole.length + 3)
  t.is(new Set(later).size, later.length)

  // What a server leaves out runs on another one, also if one leaves at that time.
  await b.call('leave')
  await runs(later.length + 2)
  const skipped = (await Promise.all(living.map((one) => one.call<string[]>('skipped')))).flat()
  t.true(skipped.length > 0)
  // Runs of earlier times have ended by then.
  const all = await runs(later.length + 5)
  t.is(new Set(all).size, all.length)
  t.deepEqual(
    skipped.filter((time) => !all.includes(time)),
    [],
  )
})

test('with noOverlap a run is left out while an earlier one goes on elsewhere', async (t) => {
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
  t.true(await b.shouldRun(key('sync', 3), 0))
  // It ends with its server.
  await tc.kill(1)
  let minute = 4
  while (!(await c.shouldRun(key('sync', minute), 0))) minute++
  t.true(await a.shouldRun(key('another', minute), 0))
})
