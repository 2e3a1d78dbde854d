import test from 'ava'
import type { Cluster, Problem } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { until } from '../support/until.ts'

const differs = (cluster: Cluster): Problem | undefined =>
  cluster.health().problems.find(({ code }) => code === 'state-differs')
const behind = (cluster: Cluster): Problem | undefined =>
  cluster.health().problems.find(({ code }) => code === 'state-behind')

// No option shortens the minute after which a difference is reported. The test only waits meanwhile, so
// others run beside it.
test('a value that one member cannot take is named by health, until the members are equal again', async (t) => {
  t.timeout(600_000)
  await using members = await createTestCluster(2, (index) => ({
    logger: {},
    limits: { valueBytesMax: index === 0 ? 1_000 : 16 },
  }))
  const [has, lacks] = members.clusters as [Cluster, Cluster]
  has.state.set('k', 'x'.repeat(100))
  await until(() => members.clusters.every(differs), { everyMs: 100 })
  t.false(lacks.state.has('k'))
  for (const [told, other] of [
    [has, lacks],
    [lacks, has],
  ] as const) {
    t.like(differs(told), { severity: 'error', evidence: { detail: other.self.name } })
    t.true(Number(differs(told)?.evidence.lastingMs) >= 60_000)
    t.false(told.health().healthy)
  }
  t.is(behind(lacks)?.severity, 'warning')
  t.true(Number(behind(lacks)?.evidence.behindMs) >= 30_000)
  t.true(Number(lacks.metrics().store.behindMs) >= 30_000)

  has.state.set('k', 'short')
  await until(() => !members.clusters.some((cluster) => differs(cluster) ?? behind(cluster)), {
    everyMs: 100,
  })
  t.is(lacks.state.get('k'), 'short')
})
