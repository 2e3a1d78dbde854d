import test from 'ava'
import { Deployment } from './deployment.js'
import { broadcasts, requests, writes } from './workloads.js'

const MEMBERS = 270

test('a member with 269 callers answers all, and delivers its large writes and broadcasts', async (t) => {
  const cluster = new Deployment(90)
  t.teardown(() => cluster.stop())
  await cluster.start(MEMBERS, { failureDetector: { patienceMs: 30_000 } })
  await requests(cluster, 5_000, 60_000)
  const [hub] = await cluster.on([0], 'metrics')
  t.true((hub?.socket.streamsOpen ?? 0) > MEMBERS, 'the callers are connected')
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
