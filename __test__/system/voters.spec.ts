import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { until } from '../support/until.ts'

test('health warns of a zone that has the quorum, until a third zone has a voter', async (t) => {
  await using members = await createPatientCluster(3)
  const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
  await Promise.all([
    a.updateTags({ zone: 'west' }),
    b.updateTags({ zone: 'west' }),
    c.updateTags({ zone: 'east' }),
  ])
  await a.lock('job', () => {}, { timeoutMs: 60_000 })
  const risk = () => c.health().problems.find(({ code }) => code === 'quorum-at-risk')
  await until(() => risk() !== undefined)
  t.like(risk(), {
    severity: 'warning',
    message: 'locks and updates would stop if the zone "west" (m0, m1) were lost: it runs 2 of 3 voters',
    evidence: { voters: 3, votersThere: 2 },
  })
  t.true(c.health().healthy)
  await b.updateTags({ zone: 'north' })
  await until(() => risk() === undefined)
})
