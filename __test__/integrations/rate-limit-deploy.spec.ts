import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { HearsayStore } from '../../ts/integrations/rate-limit.js'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.js'
import { createTestCluster } from '../../ts/testing.js'
import { createPatientCluster } from '../support/cluster.js'
import { until } from '../support/until.js'

const KEYS = Array.from({ length: 60 }, (_, n) => `client ${n}`)
/** A long timeout, because busy machines respond slowly. */
const PATIENT = { timeoutMs: 20_000 }

function storeOf(cluster: Cluster | undefined): HearsayStore {
  const store = new HearsayStore(cluster as Cluster, PATIENT)
  store.init({ windowMs: 600_000 })
  return store
}

/** Waits until each of these members sees exactly `count` live members. */
async function untilMemberCount(clusters: readonly Cluster[], count: number): Promise<void> {
  await until(() => !clusters.some((cluster) => cluster.members({ liveness: 'alive' }).length !== count))
}

test('idle counts and blocks survive the replacement of all servers', async (t) => {
  await using tc = await createPatientCluster(2)
  const block = { points: 1, duration: 0.001, ...PATIENT }
  const [first, second] = tc.clusters.map(storeOf) as [HearsayStore, HearsayStore]
  const limiters = tc.clusters.map((storeClient) => new RateLimiterHearsay({ storeClient, ...block }))
  for (const key of KEYS) {
    await first.increment(key)
    await second.increment(key)
    await limiters[0]?.block(key, 1_000)
  }
  // A reset, as after a successful login, must not be undone by the cached counts of other servers.
  const [forgiven = '', ...rest] = KEYS
  await second.resetKey(forgiven)

  let old = [...tc.clusters]
  for (const _ of [1, 2]) {
    const fresh = [await tc.add(), await tc.add()]
    const stores = fresh.map(storeOf)
    const added = fresh.map((storeClient) => new RateLimiterHearsay({ storeClient, ...block }))
    await untilMemberCount([...old, ...fresh], 4)
    for (const cluster of old) await cluster.leave()
    await untilMemberCount(fresh, 2)
    old = fresh
    for (const key of rest) {
      t.is((await stores[0]?.get(key))?.totalHits, 2, key)
      await t.throwsAsync(added[1]?.consume(key) as Promise<unknown>, { any: true }, `${key} is blocked`)
    }
    t.is(await stores[0]?.get(forgiven), undefined)
  }
})

test('when an owner dies, its counts are restored from the caches of other servers', async (t) => {
  await using tc = await createTestCluster(3)
  // The window is short, so servers no longer fetch counts from former owners.
  const [a, b] = tc.clusters.map((storeClient) => {
    return new RateLimiterHearsay({ storeClient, points: 1, duration: 0.001, ...PATIENT })
  }) as [RateLimiterHearsay, RateLimiterHearsay]
  for (const key of KEYS) await a.block(key, 1_000)
  await tc.kill(2)
  await untilMemberCount(tc.clusters.slice(0, 2), 2)
  const blocked = async (): Promise<number> => {
    const rejected = await Promise.all(
      KEYS.map((key) =>
        b.consume(key).then(
          () => false,
          () => true,
        ),
      ),
    )
    return rejected.filter(Boolean).length
  }
  // The other server transfers the remaining counts asynchronously.
  await until(async () => (await blocked()) === KEYS.length, { everyMs: 50 })
  t.is(await blocked(), KEYS.length)
})

test.serial(
  'hits counted locally during a partition are added up when the owner is reachable again',
  async (t) => {
    await using tc = await createTestCluster(3)
    const [a, b, c] = tc.clusters.map((cluster) => {
      const store = new HearsayStore(cluster, { timeoutMs: 1_000 })
      store.init({ windowMs: 600_000 })
      return store
    }) as [HearsayStore, HearsayStore, HearsayStore]
    const ring = (tc.clusters[0] as Cluster).ring()
    const key = KEYS.find((one) => ring.owner(one) === 'm2') ?? ''
    for (const store of [a, b, c]) await store.increment(key)
    tc.partition([0], [1], [2])
    // Each server's first hit is sent to the owner, which may get it late or never. The rest are counted
    // locally.
    for (const store of [a, b]) for (let n = 0; n < 11; n++) await store.increment(key)
    tc.heal()
    const hits = async (): Promise<number> => {
      await a.get(key)
      return (await b.get(key))?.totalHits ?? 0
    }
    await until(async () => (await hits()) >= 3 + 20, { everyMs: 50 })
    t.true([23, 24, 25].includes(await hits()), `${await hits()} hits`)
  },
)
