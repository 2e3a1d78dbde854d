import test from 'ava'
import type { ClusterOptions } from '../../ts/index.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const variants: Record<string, NonNullable<ClusterOptions['gossip']>> = {
  push: { style: 'push', flush: true },
  'lazy push': { style: 'lazy-push' },
  'Demers, feedback and counter': {
    style: 'push',
    flush: true,
    rumor: { feedback: true, loss: 'counter', k: 2 },
  },
  'Demers, blind and coin': {
    style: 'push-pull',
    flush: true,
    rumor: { feedback: false, loss: 'coin', k: 2 },
  },
}

staggerTests()

for (const [name, gossip] of Object.entries(variants)) {
  test(`a cluster converges in gossip style ${name}`, async (t) => {
    await using test = await createSteadyCluster(5, { gossip })
    const [a, b] = test.clusters
    for (let key = 0; key < 20; key++) a?.state.set(`k${key}`, { key })
    b?.state.set('b', true)
    await test.converged({ timeoutMs: 60_000 })
    for (const cluster of test.clusters) t.is(cluster.state.size, 21)
    const { idsSent = 0, recordsSent = 0 } = a?.metrics().rumors ?? {}
    t.true(gossip.style === 'lazy-push' ? idsSent > recordsSent : recordsSent >= 20, name)
  })
}

test('members of different styles converge', async (t) => {
  const styles = ['tree', 'push', 'pull', 'push-pull', 'lazy-push'] as const
  await using test = await createSteadyCluster(styles.length, (i) => ({ gossip: { style: styles[i] } }))
  test.clusters.forEach((cluster, i) => void cluster.state.set(`from/${i}`, i))
  await test.converged({ timeoutMs: 60_000 })
  for (const cluster of test.clusters) t.is(cluster.state.size, styles.length)
})

test('in pure rounds, a write moves only when one of two members starts an exchange', async (t) => {
  await using test = await createSteadyCluster(2, (i) => ({
    gossip: { style: 'push-pull', intervalMs: i === 0 ? 50 : 60_000 },
    antiEntropy: { settleMs: 60_000 },
    failureDetector: { patienceMs: 30_000 },
  }))
  test.clusters.forEach((cluster, i) => void cluster.state.set(`from/${i}`, i))
  await until(() => test.clusters.every(({ state }) => state.size === 2))
  const { messagesSent } = test.clusters[0]?.metrics() ?? {}
  t.true((messagesSent?.rumorPoll ?? 0) > 0)
  t.is(messagesSent?.relay ?? 0, 0)
})
