import test from 'ava'
import type { ClaimOptions, Cluster } from '../../ts/index.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { settleVoters } from '../support/voters.ts'

/** Every member claims each of 30 keys. Returns the number of winners per key. */
const winners = (members: readonly Cluster[], round: string, options?: ClaimOptions) =>
  Promise.all(
    Array.from({ length: 30 }, async (_, n) => {
      const results = await Promise.all(members.map((member) => member.claim(`${round} ${n}`, options)))
      return results.filter(Boolean).length
    }),
  )

const ONCE = Array(30).fill(1)
/** For links that fail before the first lock, which needs every seed. */
const NO_QUORUM = { minMembers: 1 }

test('each key is granted once while the link between two of three members is down', async (t) => {
  await using tc = await createPatientCluster(3, { logger: {} })
  await settleVoters(tc.clusters)
  t.deepEqual(await winners(tc.clusters, 'before'), ONCE)
  const during = winners(tc.clusters, 'during')
  tc.cut(0, 2)
  t.deepEqual(await during, ONCE)
  t.deepEqual(await winners(tc.clusters, 'after'), ONCE)
  t.false(tc.clusters[1]?.health().problems.some(({ code }) => code === 'work-failing'))
  // The former relay becomes an end of the failed link.
  tc.heal()
  tc.cut(0, 1)
  t.deepEqual(await winners(tc.clusters, 'moved'), ONCE)
})

test('claims find another relay when theirs leaves', async (t) => {
  await using tc = await createPatientCluster(3, { logger: {} })
  const [a, relay, b] = tc.clusters as [Cluster, Cluster, Cluster]
  tc.cut(0, 2)
  t.deepEqual(await winners([a, b], 'first relay', NO_QUORUM), ONCE)
  const next = await tc.add({ seeds: [relay.self.address] })
  // The relay is its only seed.
  await next.ready()
  await relay.leave()
  t.deepEqual(await winners([a, b], 'second relay', NO_QUORUM), ONCE)
})

test('claims keep their relay when a batch of requests exceeds valueBytesMax', async (t) => {
  await using tc = await createPatientCluster(3, { logger: {}, limits: { valueBytesMax: 1_024 } })
  tc.cut(0, 2)
  t.deepEqual(await winners(tc.clusters, 'x'.repeat(200), NO_QUORUM), ONCE)
})
