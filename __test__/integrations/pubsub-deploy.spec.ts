import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { HearsayEvents } from '../../ts/integrations/pubsub/events.js'
import { createTestCluster } from '../../ts/testing.js'

type Room = HearsayEvents<{ room: number }>

const eventsOf = (cluster: Cluster): Room => new HearsayEvents(cluster)

test('a client gets what it missed though all servers have been replaced since, and only one had the events', async (t) => {
  await using tc = await createTestCluster(2)
  const [first, second] = tc.clusters as [Cluster, Cluster]
  const a = eventsOf(first)
  eventsOf(second)
  const heard = a.subscribe('room')
  await a.publish('room', 0)
  const { value } = await heard.next()
  await heard.return?.()
  // More than one page of them.
  for (let n = 1; n <= 2_000; n++) await a.publish('room', n)

  const third = await tc.add()
  eventsOf(third)
  await first.leave()
  const c = eventsOf(await tc.add())
  await second.leave()
  await third.leave()
  const missed: number[] = []
  for await (const [, n] of c.subscribe('room', { lastEventId: value[0] }))
    if (missed.push(n) === 2_000) break
  t.deepEqual(
    missed,
    Array.from({ length: 2_000 }, (_, n) => n + 1),
  )
})

test('a server whose events nobody takes leaves at once', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const events = eventsOf(a)
  await events.publish('room', 1)
  await a.leave({ timeoutMs: 60_000 })
  while (b.members({ liveness: 'alive' }).length > 1) await b.waitFor({ members: 1 })
  t.pass()
})
