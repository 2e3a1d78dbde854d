import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster, type TestCluster } from '../../ts/testing.ts'
import { until } from '../support/until.ts'

const timeoutMs = 100_000

/** Isolates the second of two voters, and adds a member that cannot vote until that voter is replaced. */
async function loseVoter(group: TestCluster) {
  const [last] = group.running as [Cluster]
  await last.lock('job', () => {}, { timeoutMs })
  await group.add()
  await until(() => last.voters().length === 2)
  await last.state.update('orders', () => 1, { timeoutMs })
  group.isolate(1)
  await until(() => last.size === 1)
  const newcomer = await group.add()
  await newcomer.ready()
  return { last, newcomer }
}

const LEAVES = {
  shutdown: (cluster: Cluster) => cluster.shutdown({ delayMs: 0, timeoutMs }),
  leave: (cluster: Cluster) => cluster.leave({ timeoutMs }),
}

for (const [name, leave] of Object.entries(LEAVES)) {
  test(`the last reachable voter has a successor after ${name}`, async (t) => {
    await using group = await createTestCluster(1)
    const { last, newcomer } = await loseVoter(group)
    await leave(last)
    t.true(newcomer.voters().some(({ name }) => name === newcomer.self.name))
    t.is(await newcomer.state.update('orders', (orders) => Number(orders) + 1, { timeoutMs: 60_000 }), 2)
  })
}

test('stop ends the wait for a successor', async (t) => {
  await using group = await createTestCluster(1)
  const { last } = await loseVoter(group)
  await t.notThrowsAsync(Promise.all([LEAVES.leave(last), last.stop()]))
})
