// Numbers in the options of integrations and their hosts. The differential tests draw further ones.
import 'reflect-metadata'
import fastifyRateLimit from '@fastify/rate-limit'
import * as hocuspocus from '@hocuspocus/server'
import { NestFactory } from '@nestjs/core'
import test from 'ava'
import Fastify from 'fastify'
import Keyv6 from 'keyv6'
import { cache, KeyvStore, nextUseCacheHandler } from '../../ts/cache/index.js'
import { SharedTags } from '../../ts/cache/next/tags.js'
import type { Cluster } from '../../ts/index.js'
import { hearsayStorage } from '../../ts/integrations/better-auth.js'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.js'
import { HearsayPersistence } from '../../ts/integrations/mqemitter.js'
import { HearsayModule } from '../../ts/integrations/nestjs.js'
import { HearsayClient, HearsayServer } from '../../ts/integrations/nestjs-microservices.js'
import { runCoordinator } from '../../ts/integrations/node-cron.js'
import { HearsayEvents } from '../../ts/integrations/pubsub.js'
import { fastifyStore, HearsayStore, HearsayThrottlerStorage } from '../../ts/integrations/rate-limit.js'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.js'
import { hearsayDriver } from '../../ts/integrations/unstorage.js'
import type { TestCluster } from '../../ts/testing.js'
import { createSteadyCluster } from '../support/steady.js'
import { until } from '../support/until.js'

const PATIENT = { timeoutMs: '60000' as never }
const FOREVER = Number.POSITIVE_INFINITY
/** Enough keys that each of two servers owns some. */
const KEYS = [...'abcdefgh']

const warnings: string[] = []
process.removeAllListeners('warning').on('warning', ({ message }) => warnings.push(message))

let tc: TestCluster
let cluster: Cluster
test.before(async () => {
  tc = await createSteadyCluster(2)
  cluster = tc.clusters[0] as Cluster
})
test.after.always(() => tc[Symbol.asyncDispose]())

const optionError = (name: string) => ({
  code: 'ERR_HEARSAY_OPTION',
  message: new RegExp(`^${name} must be`),
})

test('each integration accepts numeric strings, and rejects other values when it is created', (t) => {
  const limiter = ['timeoutMs']
  const integrations: [create: (options: never) => unknown, names: string[]][] = [
    [(options) => new HearsayStore(cluster, options), limiter],
    [(options) => fastifyStore(cluster, options), limiter],
    [(options) => new HearsayThrottlerStorage(cluster, options), limiter],
    [
      (own) => new RateLimiterHearsay({ storeClient: cluster, points: 1, duration: 1, ...(own as object) }),
      limiter,
    ],
    [(options) => new HearsayDocuments(() => cluster, hocuspocus, options), ['timeoutMs']],
    [(options) => new HearsayPersistence(cluster, options), ['keepMs']],
    [(options) => new HearsayClient(cluster, options), ['timeoutMs']],
    [(options) => HearsayModule.forRoot({}, options), ['delayMs', 'timeoutMs']],
    [(options) => runCoordinator(cluster, options), ['minMembers', 'timeoutMs']],
    [(options) => hearsayDriver({ cluster, ...(options as object) }), ['ttl']],
  ]
  for (const [create, names] of integrations) {
    for (const name of names) {
      t.notThrows(() => create({ [name]: '1000' } as never))
      for (const value of ['1 minute', -1])
        t.throws(() => create({ [name]: value } as never), optionError(name))
    }
  }
})

test('an invalid size or duration that no feature depends on gets its default, with a warning', async (t) => {
  for (const value of [Number.NaN, '', '16mb', -1, false] as never[]) {
    new HearsayStore(cluster, { keysMax: value })
    new HearsayEvents(cluster, { keepMs: value, keepBytesMax: value })
    new HearsayServer(cluster, { gracePeriod: value })
  }
  const defaults = { keysMax: 100_000, keepMs: 60_000, keepBytesMax: 64_000_000, gracePeriod: 10_000 }
  for (const [name, fallback] of Object.entries(defaults)) {
    const text = `${name} must be a number >= 0, got NaN; using the default of ${fallback}`
    await t.notThrowsAsync(until(() => warnings.includes(text)))
  }
})

test('a NestJS throttler whose limit is not set allows every request, as with its own storage', async (t) => {
  const storage = new HearsayThrottlerStorage(cluster)
  for (const unset of [undefined, Number.NaN] as never[])
    for (const ttl of [60_000, unset])
      t.like(await storage.increment('a', ttl, unset, ttl, 'default'), { isBlocked: false })
  await until(() => warnings.some((text) => text.endsWith("so the throttler 'default' allows every request")))
})

test('limiters with a window from the environment, or without an end, count on all servers', async (t) => {
  for (const windowMs of ['60000' as never, FOREVER]) {
    const options = { ...PATIENT, prefix: `${windowMs}:` }
    const stores = tc.clusters.map((member) => new HearsayStore(member, options))
    const storages = tc.clusters.map((member) => new HearsayThrottlerStorage(member, options))
    for (const store of stores) store.init({ windowMs, limit: '1' })
    for (const key of KEYS) {
      for (const [earlier, store] of stores.entries()) {
        const { totalHits, resetTime } = await store.increment(key)
        t.deepEqual([totalHits, resetTime > new Date()], [earlier + 1, true])
        const record = await storages[earlier]?.increment(key, windowMs, '1' as never, windowMs, 'default')
        t.like(record, { totalHits: earlier + 1, isBlocked: earlier === 1 })
      }
    }
  }
})

test('a limiter with an invalid window counts in the default window, with a warning', async (t) => {
  const options = { ...PATIENT, prefix: 'invalid:' }
  const store = new HearsayStore(cluster, options)
  const storage = new HearsayThrottlerStorage(cluster, options)
  const auth = hearsayStorage(cluster, { timeoutMs: 60_000 })
  let timeWindow: number
  const app = Fastify()
  await app.register(fastifyRateLimit, {
    max: 1,
    keyGenerator: () => `${timeWindow}`,
    timeWindow: () => timeWindow,
    store: fastifyStore(cluster, { ...PATIENT, prefix: 'fastify:' }),
  })
  app.get('/', async () => 'page')
  for (const invalid of [Number.NaN, undefined, '', '1 minute'] as never[]) {
    const key = `${invalid}`
    store.init({ windowMs: invalid })
    timeWindow = invalid
    for (const hits of [1, 2]) {
      t.like(await store.increment(key), { totalHits: hits })
      t.like(await storage.increment(key, invalid, 1, invalid, 'default'), { totalHits: hits })
      t.is((await app.inject('/')).statusCode, hits === 1 ? 200 : 429)
    }
    t.deepEqual(await Promise.all([auth.increment(key, invalid), auth.increment(key, invalid)]), [1, 2])
  }
  const defaults = { windowMs: 60_000, ttl: 60_000, timeWindow: 60_000, window: 10 }
  for (const [name, fallback] of Object.entries(defaults))
    t.true(
      warnings.includes(`${name} must be a number >= 0, got NaN; using the default of ${fallback}`),
      name,
    )
})

test('Fastify does not start with a window that it cannot parse', async (t) => {
  const options = { timeWindow: 'a while', store: fastifyStore(cluster) }
  await t.throwsAsync(
    async () => await Fastify().register(fastifyRateLimit, options),
    optionError('timeWindow'),
  )
})

test('node-cron runs a task whose lease is a string, a fraction or Infinity', async (t) => {
  const coordinator = runCoordinator(cluster, { ...PATIENT, minMembers: '2' as never })
  for (const lease of ['7200000' as never, 7_200_000.5, FOREVER]) {
    const key = `${lease}:${new Date(0).toISOString()}`
    t.deepEqual(
      [await coordinator.shouldRun(key, lease), await coordinator.shouldRun(key, lease)],
      [true, false],
    )
    await coordinator.onComplete(key)
  }
})

test('a NestJS application whose delay is a string shuts down', async (t) => {
  const module = HearsayModule.forRoot({}, { delayMs: '0' as never, ...PATIENT })
  const app = await NestFactory.createApplicationContext(module, { logger: false })
  t.teardown(() => app.close())
  await t.notThrowsAsync(app.get('hearsay leaving').beforeApplicationShutdown('SIGTERM'))
})

test('a store that keyv 6 uses still takes a TTL from other callers', async (t) => {
  await using alone = await createSteadyCluster(1)
  const store = new KeyvStore(cache(alone.clusters[0] as Cluster, 'keyv'))
  await new Keyv6({ store: store as never }).set('a', 1, 3_600_000)
  await store.set('b', 'kept', 3_600_000)
  t.is(await store.get('b'), 'kept')
  await store.set('b', 'expired', Date.now() - 1)
  t.is(await store.get('b'), undefined)
})

test("a 'use cache' entry and a tag can expire at Infinity", async (t) => {
  const pages = cache(cluster, 'pages')
  const handler = nextUseCacheHandler(async () => ({ cluster, pages }))
  const times = { timestamp: Date.now() - 1_000, stale: FOREVER, revalidate: FOREVER, expire: FOREVER }
  await handler.set('page', Promise.resolve({ ...times, tags: ['news'], value: new Blob(['text']).stream() }))
  await until(async () => (await pages.get('page')) !== undefined, { timeoutMs: 30_000 })
  await handler.updateTags(['news'], { expire: FOREVER })
  t.is((await handler.get('page', []))?.revalidate, -1)
})

test('a tag of static pages can expire at Infinity', async (t) => {
  const [sender, receiver] = [new SharedTags(), new SharedTags()]
  const applied = new Promise((resolve) => receiver.applyBy(async (_tag, durations) => resolve(durations)))
  void Promise.allSettled([sender.follow(cluster), receiver.follow(tc.clusters[1] as Cluster)])
  await sender.publish(['news'], { expire: FOREVER })
  t.deepEqual(await applied, { expire: 0xffff_fffe })
})
