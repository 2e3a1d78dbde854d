// The integrations' expired and deleted keys are removed from the state soon after their TTL.
import { promisify } from 'node:util'
import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { HearsaySessions, type SessionData } from '../../ts/integrations/express-session.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { until } from '../support/until.mjs'

/** Waits until each member has exactly these numbers of keys and tombstones. */
async function untilStoreHas(clusters: readonly Cluster[], keys: number, tombstones: number): Promise<void> {
  const counts = () => clusters.map((cluster) => cluster.metrics().store)
  const isDone = () => counts().every((of) => of.keys === keys && of.tombstones === tombstones)
  await until('tombstones to go', 120_000, async () => isDone() || JSON.stringify(counts()))
}

test('expired sessions, items, verifications and claims leave nothing in the state', async (t) => {
  await using tc = await createTestCluster(2, { profile: 'lan' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const store = new HearsaySessions(a)
  const login: (id: string, session: SessionData) => Promise<unknown> = promisify(store.set).bind(store)
  for (let n = 0; n < 20; n++) await login(`id ${n}`, { cookie: { expires: new Date(Date.now() + 2_000) } })
  await hearsayDriver({ cluster: b }).setItem?.('item', 'text', { ttl: 1 })
  await hearsayStorage(b).set('verification', 'text', 1)
  t.true(await a.claim('job', { ttlMs: 1_000 }))
  // The application's own keys keep their tombstones.
  a.state.set('own', 1, { ttlMs: 1 })
  await untilStoreHas(tc.clusters, 0, 1)
})

test('an item that replaces one without a TTL keeps its tombstone, and watchers know its writer', async (t) => {
  await using tc = await createTestCluster(2, { profile: 'lan' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const items = hearsayDriver({ cluster: a })
  const changes = b.namespace('unstorage').state.watch('short')
  await items.setItem?.('replaced', 'lasting', {})
  await items.setItem?.('replaced', 'text', { ttl: 1 })
  await items.setItem?.('short', 'text', { ttl: 5 })
  t.is((await changes.next()).value?.origin, a.self.name)
  await untilStoreHas(tc.clusters, 0, 1)
})
