import { setTimeout as sleep } from 'node:timers/promises'
import fastifyRateLimit from '@fastify/rate-limit'
import test from 'ava'
import Fastify from 'fastify'
import { RateLimiterMemory, type RateLimiterRes } from 'rate-limiter-flexible'
import type { Cluster } from '../../ts/index.ts'
import { HearsayThrottlerStorage } from '../../ts/integrations/rate-limit/throttler.ts'
import { ANNOUNCEMENT, decodeRequest, handoverQuery } from '../../ts/integrations/rate-limit/wire.ts'
import { fastifyStore, HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { type LimiterOptions, RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.ts'
import { responsivenessOf } from '../../ts/internals.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, restoreTimeouts } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** A timeout long enough that every server responds, however busy the machine is. */
const PATIENT = { timeoutMs: 60_000 }

/** Enough keys that each of two servers owns some. */
const KEYS = [...'abcdefgh']

const limiters = (
  clusters: readonly Cluster[],
  options: Omit<LimiterOptions, 'storeClient'>,
): [RateLimiterHearsay, RateLimiterHearsay] =>
  clusters.map(
    (storeClient) => new RateLimiterHearsay({ storeClient, keyPrefix: 'rlflx', ...options }),
  ) as never

staggerTests()

test('rate-limiter-flexible shares points and blocks between servers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = limiters(tc.clusters, { points: 3, duration: 100, ...PATIENT })
  for (const key of KEYS) {
    t.like(await a.consume(key), { consumedPoints: 1, remainingPoints: 2, isFirstInDuration: true })
    t.like(await b.consume(key, 2), { consumedPoints: 3, remainingPoints: 0, isFirstInDuration: false })
    const rejected = (await t.throwsAsync(a.consume(key), { any: true })) as unknown as RateLimiterRes
    t.like(rejected, { consumedPoints: 4, remainingPoints: 0 })
    t.true(rejected.msBeforeNext > 90_000 && rejected.msBeforeNext <= 100_000)
    t.like(await b.reward(key, 3), { consumedPoints: 1 })
    t.like(await a.penalty(key), { consumedPoints: 2 })
    t.like(await b.get(key), { consumedPoints: 2, remainingPoints: 1 })
    t.true(await a.delete(key))
    t.is(await b.get(key), null)
    t.false(await b.delete(key))
    await a.block(key, 50)
    const blocked = (await t.throwsAsync(b.consume(key), { any: true })) as unknown as RateLimiterRes
    t.true(blocked.msBeforeNext > 40_000 && blocked.msBeforeNext <= 50_000)
    await b.set(key, 2, 0)
    t.like(await a.get(key), { consumedPoints: 2, msBeforeNext: -1 })
  }
})

test('delete() finds a key with zero points, and a block can last forever', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = limiters(tc.clusters, { points: 3, duration: 100, ...PATIENT })
  for (const key of KEYS) {
    await a.set(key, 0, 100)
    t.deepEqual([await b.delete(key), await b.delete(key)], [true, false])
    for (const seconds of [Number.POSITIVE_INFINITY, -1]) {
      await a.block(`${key}${seconds}`, seconds)
      t.like(await b.get(`${key}${seconds}`), { consumedPoints: 4, msBeforeNext: -1 })
    }
  }
})

test('calls that wait for the former owner stay in order, and its count does not undo a delete', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [former, owner] = tc.clusters as [Cluster, Cluster]
  const [brief] = limiters([owner], { points: 9, duration: 0.001, ...PATIENT })
  const [lasting] = limiters([owner], { points: 9, duration: 100, ...PATIENT })
  const space = former.namespace('rate-limiter-flexible', { codec: 'json' })
  space.respond('count', () => ({ hits: 5, leftMs: 100_000 }))
  const [first, second, third] = KEYS.flatMap((key) => [key, key + key]).filter(
    (key) => owner.ring().owner(`rlflx:${key}`) === owner.self.name,
  ) as [string, string, string]
  await sleep(5)
  t.like(await Promise.all([lasting.delete(first), lasting.consume(first)]), { 1: { consumedPoints: 1 } })
  // The first window of `brief` is over, so its calls need no count from the former owner.
  await Promise.all([lasting.delete(second), brief.set(second, 2, 100)])
  t.is((await lasting.get(second))?.consumedPoints, 2)
  t.is(await brief.get(third), null)
})

test('resetAll() spares a hit that follows it on the same server', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const store = new HearsayStore(cluster)
  const echoed = new Promise((resolve) =>
    cluster.namespace('rate-limit', { codec: 'json' }).subscribe('clear', resolve),
  )
  await Promise.all([store.resetAll(), store.increment('a'), echoed])
  t.is((await store.increment('a')).totalHits, 2)
})

test('a forwarded report of local hits is not mistaken for a handover query', (t) => {
  const read = { act: 'read', key: 'a', windowMs: 0, max: 0, over: 'nothing', isPassedOn: true }
  const report = { ...read, limiter: '', known: { hits: 2, leftMs: 1 }, alone: 2 }
  t.is(JSON.stringify(handoverQuery('a')), JSON.stringify(read))
  t.is(JSON.stringify(ANNOUNCEMENT), JSON.stringify({ ...read, key: '', isOpening: true }))
  t.deepEqual([read, ANNOUNCEMENT, report].map(decodeRequest), [
    { kind: 'handover', key: 'a' },
    { kind: 'announcement' },
    { kind: 'hit', hit: report },
  ])
})

test('when an owner is unreachable, the insurance limiter takes over, or else the server counts locally', async (t) => {
  await using tc = await createSteadyCluster(2)
  const insuranceLimiter = new RateLimiterMemory({ points: 100, duration: 100 })
  const [insured] = limiters(tc.clusters, { points: 100, duration: 100, insuranceLimiter })
  const [bare] = limiters(tc.clusters, { points: 100, duration: 100, keyPrefix: 'bare' })
  // Limiters with the same prefix share their counts.
  const [patient] = limiters(tc.clusters, { points: 100, duration: 100, ...PATIENT })
  const [patientBare] = limiters(tc.clusters, { points: 100, duration: 100, keyPrefix: 'bare', ...PATIENT })
  for (const key of KEYS) {
    await patient.consume(key, 5)
    await patientBare.consume(key, 5)
  }
  restoreTimeouts(tc.clusters[0] as Cluster)
  tc.partition([0], [1])
  const insuredBy = []
  for (const key of KEYS) {
    t.like(await bare.consume(key), { consumedPoints: 6 }, key)
    insuredBy.push((await insured.consume(key)).consumedPoints)
  }
  t.true(insuredBy.includes(1), 'keys of the other server are counted by the insurance')
  t.true(insuredBy.includes(6), 'local keys need no insurance')
  await tc.clusters[0]?.stop()
  for (const [i, key] of KEYS.entries()) {
    t.is((await insured.consume(key)).consumedPoints, insuredBy[i] === 1 ? 2 : 1, `${key} after the stop`)
    t.like(await bare.consume(key), { consumedPoints: 7 }, key)
  }
})

test('a long block survives while many short windows expire', async (t) => {
  await using tc = await createTestCluster(1)
  const [storeClient] = tc.clusters as [Cluster]
  const limiter = new RateLimiterHearsay({ storeClient, points: 1, duration: 0.02, keysMax: 100 })
  for (const key of KEYS) await limiter.block(key, 1_000)
  for (let round = 0; round < 10; round++) {
    for (let n = 0; n < 30; n++) await limiter.consume(`${round} ${n}`)
    await until(async () => (await limiter.get(`${round} 29`)) === null)
  }
  for (const key of KEYS) await t.throwsAsync(limiter.consume(key), { any: true }, key)
})

test('the NestJS throttler blocks a client on all servers until the block expires', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsayThrottlerStorage(cluster, PATIENT)) as [
    HearsayThrottlerStorage,
    HearsayThrottlerStorage,
  ]
  for (const key of KEYS) {
    t.deepEqual(await a.increment(key, 100_000, 2, 400_000, 'default'), {
      totalHits: 1,
      timeToExpire: 100,
      isBlocked: false,
      timeToBlockExpire: 0,
    })
    t.like(await b.increment(key, 100_000, 2, 400_000, 'default'), { totalHits: 2, isBlocked: false })
    for (const storage of [a, b]) {
      const blocked = await storage.increment(key, 100_000, 2, 400_000, 'default')
      t.like(blocked, { totalHits: 3, isBlocked: true })
      t.true(blocked.timeToBlockExpire > 300 && blocked.timeToBlockExpire <= 400)
    }
    t.like(await b.increment(key, 100_000, 1, 0, 'other'), { totalHits: 1, isBlocked: false })
    // Without a block duration, the block expires with the window.
    const { isBlocked, timeToBlockExpire } = await a.increment(key, 100_000, 1, 0, 'other')
    t.true(isBlocked && timeToBlockExpire > 0 && timeToBlockExpire <= 100)
  }
  const hit = (storage: HearsayThrottlerStorage) => storage.increment('short', 100_000, 1, 50, 'default')
  await hit(a)
  let record = await hit(a)
  t.true(record.isBlocked)
  await until(async () => {
    record = await hit(b)
    return !record.isBlocked
  })
  t.like(record, { totalHits: 1, timeToBlockExpire: 0 }, 'a new window starts after the block')
})

test('a flood of keys evicts neither blocks nor the counts of another limiter, and health() reports it', async (t) => {
  await using tc = await createSteadyCluster(2)
  const limiters = (keyPrefix: string) =>
    tc.clusters.map(
      (storeClient) =>
        new RateLimiterHearsay({ ...PATIENT, storeClient, keysMax: 50, keyPrefix, points: 3, duration: 600 }),
    ) as [RateLimiterHearsay, RateLimiterHearsay]
  const [logins, searches] = [limiters('login'), limiters('search')]
  await logins[0].consume('ada', 2)
  await searches[0].block('eve', 600)
  for (let n = 0; n < 400; n++) await searches[n % 2]?.consume(`name ${n}`)
  t.is((await logins[1].get('ada'))?.consumedPoints, 2)
  t.is((await searches[1].get('eve'))?.consumedPoints, 4)
  const problem = tc.clusters[0]?.health().problems.find(({ code }) => code === 'limiter-full')
  t.like(problem, { severity: 'warning', evidence: { keysMax: 50, blocks: 0 } })
  t.true(Number(problem?.evidence.evicted) >= 150)
})

test('a table full of blocks still counts new clients', async (t) => {
  await using tc = await createTestCluster(1)
  const [storeClient] = tc.clusters as [Cluster]
  const limiter = new RateLimiterHearsay({ storeClient, points: 3, duration: 600, keysMax: 50 })
  for (let n = 0; n < 100; n++) await limiter.block(`blocked ${n}`, 600)
  const counts = []
  for (const key of ['a', 'b', 'a', 'b']) counts.push((await limiter.consume(key)).consumedPoints)
  t.deepEqual(counts, [1, 1, 2, 2])
  await t.throwsAsync(limiter.consume('a', Number.NaN), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.is((await limiter.get('a'))?.consumedPoints, 2)
})

test('a delete unlocks a user even on a server that has no count and skips the owner', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [caller] = tc.clusters as [Cluster]
  const options = { points: 1, duration: 600, ...PATIENT }
  const [bare, owner] = limiters(tc.clusters, options)
  const [insured] = limiters([caller], { ...options, insuranceLimiter: new RateLimiterMemory(options) })
  const key = KEYS.find((one) => caller.ring().owner(bare.getKey(one)) === 'm1') as string
  responsivenessOf(caller).markOverdue('rateLimit', 'm1', () => new Promise(() => {}))
  for (const limiter of [bare, insured]) {
    await owner.block(key, 600)
    await limiter.delete(key)
    await until(async () => (await owner.get(key)) === null)
    t.like(await owner.consume(key), { consumedPoints: 1 })
  }
})

test('limiters without a prefix share a count only if window and limit are equal, and a prefix keeps it', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  /** Each creates a limiter, and returns a function that counts a hit and resolves with the remaining ones. */
  const libraries = {
    async express(windowMs: number, limit: number, prefix?: string) {
      const store = new HearsayStore(cluster, { prefix })
      store.init({ windowMs, limit })
      return async () => limit - (await store.increment('client')).totalHits
    },
    async fastify(timeWindow: number, max: number, prefix?: string) {
      const app = Fastify()
      await app.register(fastifyRateLimit, { timeWindow, max, store: fastifyStore(cluster, { prefix }) })
      app.get('/', async () => 'page')
      return async () => Number((await app.inject('/')).headers['x-ratelimit-remaining'])
    },
    async fastifyRoute(timeWindow: number, max: number, prefix?: string) {
      const app = Fastify()
      await app.register(fastifyRateLimit, { global: false, store: fastifyStore(cluster, { prefix }) })
      app.get('/', { config: { rateLimit: { timeWindow, max } } }, async () => 'page')
      return async () => Number((await app.inject('/')).headers['x-ratelimit-remaining'])
    },
    async flexible(windowMs: number, points: number, keyPrefix?: string) {
      const options = { points, duration: windowMs / 1_000, ...(keyPrefix && { keyPrefix }) }
      const limiter = new RateLimiterHearsay({ storeClient: cluster, ...options })
      return async () => (await limiter.consume('client')).remainingPoints
    },
  }
  for (const [name, create] of Object.entries(libraries)) {
    const left: number[] = []
    for (const [windowMs, limit, prefix] of [
      [900_000, 100],
      [900_000, 5],
      [600_000, 5],
      [900_000, 5],
      [900_000, 5, 'login:'],
      [900_000, 3, 'login:'],
    ] as const)
      left.push(await (await create(windowMs, limit, prefix))())
    t.deepEqual(left, [99, 4, 4, 3, 4, 1], name)
  }
})

test('a second store resets a key if it has the prefix or window of the limiter, and rejects otherwise', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const storeOf = (options: object, windowMs?: number): HearsayStore => {
    const store = new HearsayStore(cluster, options)
    if (windowMs !== undefined) store.init({ windowMs })
    return store
  }
  for (const [limiter, second] of [
    [storeOf({}, 900_000), storeOf({}, 900_000)],
    [storeOf({ prefix: 'login:' }, 900_000), storeOf({ prefix: 'login:' })],
    [storeOf({ prefix: '' }, 900_000), storeOf({ prefix: '' })],
  ] as const) {
    await limiter.increment('client')
    await second.resetKey('client')
    t.is(await limiter.get('client'), undefined)
  }
  for (const call of ['resetKey', 'get', 'decrement'] as const)
    await t.throwsAsync(storeOf({})[call]('client'), { code: 'ERR_HEARSAY_OPTION', message: /same `prefix`/ })
})
