import test from 'ava'
import { beforeLeaving, dataHandoversOf } from '../../ts/common/attached.ts'
import type { Cluster } from '../../ts/index.ts'
import { type CountRequest, Counts } from '../../ts/integrations/rate-limit/counts.ts'
import type { TransferredCount } from '../../ts/integrations/rate-limit/wire.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.ts'
import { responsivenessOf, roundTripsOf } from '../../ts/internals.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { until } from '../support/until.ts'

const KEYS = Array.from({ length: 60 }, (_, n) => `client ${n}`)
/** A long timeout, because busy machines respond slowly. */
const PATIENT = { timeoutMs: 20_000 }

function storeOf(cluster: Cluster | undefined): HearsayStore {
  const store = new HearsayStore(cluster as Cluster, { ...PATIENT, prefix: '' })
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
      const store = new HearsayStore(cluster, { timeoutMs: 1_000, prefix: '' })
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

for (const [what, turns] of [
  ['one hit', 1],
  ['a stream of hits', 40],
] as const) {
  test.serial(
    `a server that takes over keys during ${what} keeps their counts, and hands them over in turn`,
    async (t) => {
      await using tc = await createPatientCluster(3)
      const [first, second] = tc.clusters as [Cluster, Cluster]
      const [, store, lastStore] = tc.clusters.map(storeOf) as [HearsayStore, HearsayStore, HearsayStore]
      const ring = first.ring()
      const keys = KEYS.filter((key) => ring.owners(key, 2).join() === 'm0,m1')
      t.true(keys.length > 0)
      for (const key of keys) await store.increment(key)
      // The leaving owner forwards the first of these hits back to their sender.
      const calls: Promise<unknown>[] = [first.leave(PATIENT)]
      for (let turn = 0; turn < turns; turn++) {
        calls.push(...keys.map((key) => store.increment(key)))
        await new Promise(setImmediate)
      }
      await Promise.all(calls)
      await second.leave(PATIENT)
      for (const key of keys) t.is((await lastStore.get(key))?.totalHits, 1 + turns, key)
    },
  )
}

for (const leavers of [1, 2]) {
  test.serial(`hits count once while ${leavers} of four servers hand over many keys`, async (t) => {
    await using tc = await createPatientCluster(4)
    const stores = tc.clusters.map(storeOf) as [HearsayStore, HearsayStore, HearsayStore, HearsayStore]
    // These keys come first, and make the handover take many turns of the event loop.
    const ring = (tc.clusters[0] as Cluster).ring()
    const idle = Array.from({ length: 8_000 }, (_, n) => `idle ${n}`).filter(
      (key) => ring.owner(key) === 'm0',
    )
    for (let n = 0; n < idle.length; n += 200)
      await Promise.all(idle.slice(n, n + 200).map((key) => stores[0].increment(key)))
    for (const _ of [1, 2]) await Promise.all(KEYS.map((key) => stores[0].increment(key)))
    const leaves = tc.clusters.slice(0, leavers).map((cluster) => cluster.leave(PATIENT))
    const hits = []
    for (const key of KEYS) {
      hits.push(stores[3].increment(key))
      await new Promise(setImmediate)
    }
    const counts = (await Promise.all(hits)).map(({ totalHits }) => totalHits)
    await Promise.all(leaves)
    for (const key of KEYS) counts.push((await stores[2].get(key))?.totalHits ?? 0)
    t.deepEqual([...new Set(counts)], [3])
  })
}

test.serial('decrements that a leaving owner forwards are kept', async (t) => {
  await using tc = await createPatientCluster(3)
  const [owner] = tc.clusters as [Cluster]
  const [, , store] = tc.clusters.map(storeOf) as [HearsayStore, HearsayStore, HearsayStore]
  const ring = owner.ring()
  const key = KEYS.find((one) => ring.owners(one, 2).join() === 'm0,m1') as string
  for (let n = 0; n < 10; n++) await store.increment(key)
  beforeLeaving(owner, async () => {
    // The handover can undo the first decrements.
    await until(async () => {
      await store.decrement(key)
      return ((await store.get(key))?.totalHits ?? 0) <= 2
    })
  })
  await owner.leave(PATIENT)
  t.is((await store.get(key))?.totalHits, 2)
})

/** A key whose first owners on the ring are these members. */
function keyOwnedBy(cluster: Cluster, ...owners: string[]): string {
  const ring = cluster.ring()
  for (let n = 0; ; n++) if (`${ring.owners(`key ${n}`, owners.length)}` === `${owners}`) return `key ${n}`
}

test.serial('a count that is handed to the wrong one of two new servers reaches its owner', async (t) => {
  await using tc = await createPatientCluster(3)
  const [former, wrong, owner] = tc.clusters as [Cluster, Cluster, Cluster]
  const spaceOf = (cluster: Cluster) => cluster.namespace('rate-limit', { codec: 'json' })
  const taken: unknown[] = []
  spaceOf(owner).respond('take', (batch) => taken.push(...(batch as unknown[])))
  storeOf(wrong)
  const key = keyOwnedBy(former, 'm2', 'm1')
  await spaceOf(former).request('m1', 'take', [[key, 4, 600_000, '', 3]], PATIENT)
  await until(() => taken.length > 0)
  t.like(taken, [[key, 4]])
})

test.serial('refunds through another server survive a shutdown that hands over twice', async (t) => {
  await using tc = await createPatientCluster(3)
  const [owner] = tc.clusters as [Cluster]
  const stores = tc.clusters.map(storeOf)
  const limiters = tc.clusters.map(
    (storeClient) =>
      new RateLimiterHearsay({ storeClient, keyPrefix: 'rlflx', points: 5, duration: 600, ...PATIENT }),
  )
  for (const [n, key] of KEYS.entries()) {
    for (const _ of [1, 2, 3]) await stores[1]?.increment(key)
    await stores[2]?.decrement(key)
    await limiters[1]?.consume(key, 5)
    await (n % 2 === 0 ? limiters[2]?.reward(key, 4) : limiters[2]?.set(key, 1, 600))
  }
  await Promise.all(dataHandoversOf(owner).map((handOver) => handOver(PATIENT.timeoutMs, false)))
  for (const key of KEYS) await stores[2]?.decrement(key)
  await owner.leave(PATIENT)
  await untilMemberCount(tc.clusters.slice(1), 2)
  for (const key of KEYS) {
    t.is((await stores[1]?.increment(key))?.totalHits, 2, key)
    t.is((await limiters[1]?.get(key))?.consumedPoints, 1, key)
  }
})

test('a later refund outdates a cached copy, but not the count of another owner', (t) => {
  const refunded = { hits: 1, revision: 9, isCopy: true }
  for (const [other, expected] of [
    [{ hits: 6, revision: 8, isCopy: true }, 1],
    [{ hits: 6, revision: 9, isCopy: true }, 6],
    [{ hits: 6, revision: 0, isCopy: false }, 6],
  ] as const) {
    for (const arrivals of [
      [refunded, other],
      [other, refunded],
    ]) {
      const counts = new Counts()
      counts.max = 1
      for (const count of arrivals) counts.take('key', { ...count, leftMs: 600_000 }, 'self')
      t.is(counts.find('key')?.hits, expected, JSON.stringify(arrivals))
    }
  }
})

test.serial('the hits that remain after a refund survive a crash of their owner', async (t) => {
  await using tc = await createPatientCluster(2)
  const [store] = tc.clusters.map(storeOf) as [HearsayStore]
  const [survivor, owner] = tc.clusters as [Cluster, Cluster]
  const key = keyOwnedBy(owner, 'm1')
  for (const _ of [1, 2, 3]) await store.increment(key)
  await store.decrement(key)
  await owner.stop()
  await until(() => survivor.size === 1)
  t.is((await store.increment(key)).totalHits, 3)
})

test.serial('a limiter that starts during a slow shutdown is told of it', async (t) => {
  await using tc = await createPatientCluster(1)
  const [leaver] = tc.clusters as [Cluster]
  await storeOf(leaver).increment('key')
  await Promise.all(dataHandoversOf(leaver).map((handOver) => handOver(PATIENT.timeoutMs, false)))
  const joiner = await tc.add()
  await leaver.broadcast('earlier notices have arrived').reached(PATIENT)
  let notice: unknown
  joiner.namespace('rate-limit', { codec: 'json' }).subscribe('gone', (id) => {
    notice = id
  })
  const store = storeOf(joiner)
  await until(() => notice === leaver.self.id)
  await until(() => store.get('key'))
  t.is((await store.increment('key')).totalHits, 2)
})

test.serial('a new limiter fetches a count that a leaving server has not handed over yet', async (t) => {
  await using tc = await createPatientCluster(3)
  const [leaver, joiner, other] = tc.clusters as [Cluster, Cluster, Cluster]
  const space = leaver.namespace('rate-limit', { codec: 'json' })
  space.respond('count', () => ({ hits: 4, leftMs: 600_000 }))
  // The default wait for a former owner is too short for a busy machine.
  roundTripsOf(joiner).timeoutMs = () => PATIENT.timeoutMs
  const [store] = [storeOf(joiner), storeOf(other)]
  const noticed = new Promise((resolve) =>
    joiner.namespace('rate-limit', { codec: 'json' }).subscribe('gone', resolve),
  )
  space.broadcast('gone', leaver.self.id)
  await noticed
  t.is((await store.increment(keyOwnedBy(joiner, 'm1', 'm0'))).totalHits, 5)
})

test.serial('a refund or reset during a long handover is not undone by a later batch', async (t) => {
  await using tc = await createPatientCluster(1)
  const [leaver] = tc.clusters as [Cluster]
  const store = storeOf(leaver)
  const keys = Array.from({ length: 600 }, (_, n) => `key ${n}`)
  for (const key of [...keys, ...keys]) await store.increment(key)
  const space = (await tc.add()).namespace('rate-limit', { codec: 'json' })
  const counts = new Counts()
  counts.max = keys.length
  let changed: string[] | undefined
  space.respond('count', (request) => counts.apply(request as CountRequest, 'm1'))
  roundTripsOf(leaver).timeoutMs = () => PATIENT.timeoutMs
  const ring = leaver.ring()
  await until(() => ring.owners('key', 2).length === 2)
  const kept = keys.filter((key) => ring.owner(key) === 'm0')
  space.respond('take', async (batch) => {
    for (const [key, hits, leftMs, , , revision, isCopy] of batch as TransferredCount[])
      counts.take(key, { hits, leftMs, revision, isCopy }, 'm1')
    if (changed !== undefined || !kept.some((key) => counts.find(key))) return
    changed = kept.filter((key) => !counts.find(key)).slice(0, 2)
    await store.decrement(changed[0] as string)
    await store.resetKey(changed[1] as string)
  })
  await space.request('m0', 'count', { key: '', windowMs: 0, max: 0, isOpening: true }, PATIENT)
  await leaver.leave(PATIENT)
  t.deepEqual(
    changed?.map((key) => counts.find(key)?.hits),
    [1, undefined],
  )
})

test.serial('hits and refunds counted locally reach a slow owner without a further request', async (t) => {
  await using tc = await createPatientCluster(2)
  const [sender] = tc.clusters as [Cluster]
  const [store, ownerStore] = tc.clusters.map(storeOf) as [HearsayStore, HearsayStore]
  const key = keyOwnedBy(sender, 'm1')
  roundTripsOf(sender).timeoutMs = () => PATIENT.timeoutMs
  for (const _ of [1, 2, 3]) await store.increment(key)
  const hits = async () => (await ownerStore.get(key))?.totalHits
  for (const [call, expected] of [
    ['increment', 5],
    ['decrement', 3],
  ] as const) {
    const before = await hits()
    responsivenessOf(sender).markOverdue('rateLimit', 'm1')
    await Promise.all([store[call](key), store[call](key)])
    await until(async () => (await hits()) !== before)
    t.is(await hits(), expected)
    t.is((await store.get(key))?.totalHits, expected)
  }
})
