// Runs the manual's recipes for deployments through the situation that they are for.
import { EventEmitter } from 'node:events'
import test from 'ava'
import cron from 'node-cron'
import type { Cluster } from '../../ts/index.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { listingsOf } from '../package/listings/manual.ts'
import { gate } from '../support/gate.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { listing } from '../system/deployed/listing.mjs'

/** Runs a listing with these names in its scope. */
const evaluate = (code: string, scope: object = {}) =>
  new Function(...Object.keys(scope), code)(...Object.values(scope))

test("the ring's recipe fails no request while its workers are replaced", async (t) => {
  const recipe = listingsOf('docs/guides/ring.md').find(({ code }) => code.includes('routeToWorkers'))
  const functions = recipe?.code.split('const fetchFeed')[0]
  const { startWorker, routeToWorkers } = evaluate(`${functions}; return { startWorker, routeToWorkers }`)
  await using tc = await createSteadyCluster(3)
  const [front, ...old] = tc.clusters as [Cluster, Cluster, Cluster]
  const fetchFeed = routeToWorkers(front)
  await Promise.all(old.map(startWorker))
  await until(() => fetchFeed('first').catch(() => undefined))

  const answers: Promise<string>[] = []
  const fetchMore = (count: number) => {
    for (let i = 0; i < count; i++) answers.push(fetchFeed(`feed:${answers.length}`).catch(String))
  }
  const timer = setInterval(fetchMore, 10, 1)
  t.teardown(() => clearInterval(timer))
  for (const worker of old) {
    const next = await tc.add()
    // The new member has joined, but its application is still loading.
    fetchMore(30)
    await Promise.all(answers)
    await startWorker(next)
    await worker.shutdown({ delayMs: 2_000 })
  }
  clearInterval(timer)
  const results = new Set((await Promise.all(answers)).map((answer) => answer.replace(/^feed:\d+ by /, '')))
  t.deepEqual([...results].sort(), ['m1', 'm2', 'm3', 'm4'])
})

test("node-cron's recipe finishes a job that is in its random delay at the shutdown", async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const { random } = Math
  Math.random = () => 0.9 + random() / 10
  t.teardown(() => {
    Math.random = random
    for (const task of cron.getTasks().values()) task.destroy()
  })
  const exited = gate()
  let [dueRuns, finishedRuns] = [0, 0]
  const process = Object.assign(new EventEmitter(), { exit: exited.open })
  const { shouldRun, onComplete } = runCoordinator(cluster)
  cron.setRunCoordinator({
    onComplete,
    async shouldRun(key, ttlMs) {
      if (++dueRuns > 1) return false
      const isChosen = await shouldRun(key, ttlMs)
      process.emit('SIGTERM')
      return isChosen
    },
  })
  const edits = { '0 3 * * *': '* * * * * *', '30_000': '4_000', '60_000': '0' }
  const backup = () => finishedRuns++
  evaluate(listing('integrations/node-cron.md', 'maxRandomDelay', edits), { cluster, cron, backup, process })
  await exited.opened
  t.is(finishedRuns, 1)
})
