import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { createTestCluster } from '../../ts/testing.js'

test('a member is observed until all who asked for it have ended that', async (t) => {
  const failureDetector = { observeAllUpTo: 0, partners: 1, heartbeatIntervalMs: 50 }
  await using tc = await createTestCluster(8, { failureDetector, logger: {} })
  const [a] = tc.clusters as [Cluster]
  const unwatched = tc.clusters.slice(1).find(({ self }) => a.phi(self.name) === null)?.self.name
  if (unwatched === undefined) return t.fail('everybody is watched')
  const [first, second] = [a.observe(unwatched), a.observe(unwatched)]
  while (a.phi(unwatched) === null) await sleep(10)
  first()
  first()
  for (let i = 0; i < 50; i++) {
    if (a.phi(unwatched) === null) return t.fail('the other one still observes it')
    await sleep(10)
  }
  second()
  while (a.phi(unwatched) !== null) await sleep(10)
  t.pass()
})
