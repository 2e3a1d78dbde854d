import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import test from 'ava'
import { Fallbacks } from '../../ts/common/fallbacks.ts'
import type { Cluster } from '../../ts/index.ts'
import { sessionsOf } from '../../ts/integrations/common/sessions.ts'
import { values } from '../../ts/integrations/common/values.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayEvents } from '../../ts/integrations/pubsub.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { fallbacksOf, roundTripsOf } from '../../ts/internals.ts'
import type { TestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, restoreTimeouts } from '../support/steady.ts'
import { until } from '../support/until.ts'

const KEYS = Array.from({ length: 30 }, (_, i) => `client${i}`)

/** Sets a round trip of 600 ms, and waits until both members have measured it. */
async function moveApart(tc: TestCluster): Promise<[Cluster, Cluster]> {
  for (const cluster of tc.clusters) restoreTimeouts(cluster)
  tc.delay(300)
  await until(() => tc.clusters.every((cluster) => roundTripsOf(cluster).timeoutMs(0) >= 3_000))
  return tc.clusters as [Cluster, Cluster]
}

const login = (store: HearsaySessions) =>
  promisify<string, object, void>(store.set.bind(store))('id', { cookie: {} })

staggerTests()

test('rate limits, sessions and items wait for a distant server', async (t) => {
  await using tc = await createSteadyCluster(2, { logger: {} })
  const limiters = tc.clusters.map((cluster) => new HearsayStore(cluster))
  const sessions = tc.clusters.map((cluster) => new HearsaySessions(cluster))
  const [a, b] = await moveApart(tc)
  const hitsOf = async (key: string) =>
    (await Promise.all(limiters.map((limiter) => limiter.increment(key)))).map((hit) => hit.totalHits).sort()
  const [hits] = await Promise.all([
    Promise.all(KEYS.map(hitsOf)),
    ...sessions.map(login),
    hearsayDriver({ cluster: a }).setItem('key', 'value'),
  ])
  t.deepEqual(hits, Array(KEYS.length).fill([1, 2]))
  for (const cluster of [a, b])
    t.like(cluster.metrics().fallbacks, { rateLimit: 0, sessions: 0, replication: 0 })
})

test("a user's timeout wins over the distance, and each fallback is counted", async (t) => {
  await using tc = await createSteadyCluster(2, { logger: {} })
  const [limiter] = tc.clusters.map((cluster) => new HearsayStore(cluster, { timeoutMs: 1, prefix: '' }))
  const [sessions] = tc.clusters.map((cluster) => sessionsOf(cluster, 'sessions'))
  const [a] = await moveApart(tc)
  // Bypass the store's wait after a block of this process, which can count a fallback of its own.
  await sessions?.set('id', { cookie: {} }, 60_000, 1)
  const ring = a.ring()
  const remote = KEYS.filter((key) => ring.owner(key) === 'm1')
  for (const key of remote) await limiter?.increment(key)
  t.like(a.metrics().fallbacks, { sessions: 1, rateLimit: remote.length })
  t.regex(a.prometheus(), /^hearsay_fallbacks_total\{feature="sessions"\} 1$/m)
})

test('fallbacks count as persistent only if they outlast a lost host, and expire within a minute', (t) => {
  const fallbacks = new Fallbacks()
  for (let now = 0; now <= 10_000; now += 10) fallbacks.record('cache', 'web-2', now)
  t.deepEqual(fallbacks.persistent(10_000), [])
  fallbacks.record('cache', 'web-2', 12_000)
  t.like(fallbacks.persistent(12_000), [{ feature: 'cache', count: 1_002 }])
  t.deepEqual(fallbacks.persistent(72_000), [])
})

test('health() warns of each feature whose fallbacks persist', async (t) => {
  await using tc = await createSteadyCluster(1, { logger: {} })
  const [cluster] = tc.clusters as [Cluster]
  for (const agoMs of [20_000, 10_000, 0])
    fallbacksOf(cluster).record('rateLimit', 'web-2', performance.now() - agoMs)
  const { healthy, problems } = cluster.health()
  t.true(healthy)
  t.like(problems, [
    { code: 'degraded', evidence: { feature: 'rateLimit', fallbacks: 3, lastMember: 'web-2' } },
  ])
  t.regex(problems[0]?.message ?? '', /counted per server.*web-2/)
})

/** Lets a server with three pages of events leave. `take` answers each page on the only other member. */
async function handOverEvents(timeoutMs: number, take?: () => Promise<boolean>) {
  await using tc = await createSteadyCluster(2, { logger: {} })
  const [leaves, stays] = tc.clusters as [Cluster, Cluster]
  restoreTimeouts(leaves)
  if (take) stays.namespace('events', { codec: values }).respond('take', take)
  const events = new HearsayEvents(leaves)
  for (let i = 0; i < 3; i++) await events.publish('chat', 'x'.repeat(200_000))
  await leaves.leave({ timeoutMs })
  await stays.stop()
  return leaves.metrics().fallbacks.events
}

test('the handover of events continues after a late answer', async (t) => {
  let pages = 0
  t.is(await handOverEvents(60_000, () => sleep(++pages === 1 ? 800 : 0, true)), 0)
  t.is(pages, 3)
})

test('the handover of events is a fallback if it times out, but not if no member keeps events', async (t) => {
  t.is(await handOverEvents(200, () => new Promise(() => {})), 1)
  t.is(await handOverEvents(60_000), 0)
})
