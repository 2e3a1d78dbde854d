import test from 'ava'
import { Server } from 'socket.io'
import { cache } from '../../ts/cache/index.ts'
import type { Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { presence } from '../../ts/presence/index.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const MEMBERS = 10
const PAIRS = (MEMBERS * (MEMBERS - 1)) / 2

/** Each function opens a feature on all members, and resolves when they have found each other. */
const OPENERS: Record<string, (clusters: readonly Cluster[]) => Promise<unknown>> = {
  presence: (clusters) => Promise.all(clusters.map((cluster) => presence(cluster).ready)),
  'Socket.IO': async (clusters) => {
    const servers = clusters.map((cluster) => new Server({ adapter: createAdapter(cluster) }))
    for (const io of servers) await until(async () => (await io.of('/').adapter.serverCount()) === MEMBERS)
  },
  // Below `minMembers`, a read contacts no owner.
  'a cache': (clusters) =>
    Promise.all(clusters.map((cluster) => cache(cluster, 'users', { minMembers: 100 }).get('ada'))),
  'sessions and a limiter': async (clusters) => {
    const received = (): number =>
      clusters.reduce((sum, cluster) => sum + cluster.metrics().talk.requestsReceived, 0)
    const before = received()
    for (const cluster of clusters) {
      new HearsaySessions(cluster)
      new HearsayStore(cluster).init({ windowMs: 60_000 })
    }
    await until(() => received() >= before + 2 * PAIRS)
  },
}

test('opening a feature on all members does not connect all pairs', async (t) => {
  await using tc = await createSteadyCluster(MEMBERS)
  const streams = (): number =>
    tc.clusters.reduce((sum, cluster) => sum + cluster.metrics().messages.streamsOpen, 0)
  for (const [feature, open] of Object.entries(OPENERS)) {
    const before = streams()
    await open(tc.clusters)
    const opened = streams() - before
    // A member that stalls for a second is retried over a stream.
    t.true(opened < PAIRS / 2, `${feature} opened ${opened} streams`)
  }
})
