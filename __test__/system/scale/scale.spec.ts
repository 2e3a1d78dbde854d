import test from 'ava'
import { until } from '../../support/until.mjs'
import { Deployment, WAIT_MAX_MS } from './deployment.ts'
import { broadcasts, requests, writes } from './workloads.ts'

const MEMBERS = 270

test('a member with 269 callers answers all, and delivers its large writes and broadcasts', async (t) => {
  const cluster = new Deployment(90)
  t.teardown(() => cluster.stop())
  await cluster.start(MEMBERS, { failureDetector: { patienceMs: 30_000 } })
  // A request also succeeds through a retry, so count the streams. Small retries open no gossip streams.
  await until('streams of all callers', WAIT_MAX_MS, async () => {
    await requests(cluster, 10, 60_000)
    const [hub] = await cluster.on([0], 'metrics')
    const incoming = (hub?.socket.streamsOpen ?? 0) - (hub?.messages.streamsOpen ?? 0)
    return incoming >= MEMBERS - 1 || `only ${incoming} callers are connected`
  })
  await requests(cluster, 5_000, 60_000)
  await writes(cluster, 1, 5_000)
  const repairs = (await cluster.all('metrics')).filter(({ messages }) => messages.asked > 0)
  t.is(repairs.length, 0, 'no member requests the broadcasts of callers that have sent none')
  await broadcasts(cluster, 3)
  const problems = (await cluster.all('problems')).flat()
  t.deepEqual(
    problems.filter(({ code }) => code === 'limit-reached'),
    [],
  )
})
