// Numbers in the options of integrations and their hosts. The differential tests draw further ones.
import 'reflect-metadata'
import fastifyRateLimit from '@fastify/rate-limit'
import * as hocuspocus from '@hocuspocus/server'
import { NestFactory } from '@nestjs/core'
import test from 'ava'
import { rateLimit } from 'express-rate-limit'
import Fastify from 'fastify'
import { Keyv } from 'keyv'
import { cache, KeyvStore, nextUseCacheHandler } from '../../ts/cache/index.ts'
import { SharedTags } from '../../ts/cache/next/tags.ts'
import type { Cluster } from '../../ts/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../ts/integrations/mqemitter.ts'
import { HearsayModule } from '../../ts/integrations/nestjs.ts'
import { HearsayClient, HearsayServer } from '../../ts/integrations/nestjs-microservices.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { eventTarget, HearsayEvents, resumableStream } from '../../ts/integrations/pubsub.ts'
import { fastifyStore, HearsayStore, HearsayThrottlerStorage } from '../../ts/integrations/rate-limit.ts'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import type { TestCluster } from '../../ts/testing.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const PATIENT = { timeoutMs: '60000' as never }
const FOREVER = Number.POSITIVE_INFINITY
/** Enough keys that each of two servers owns some. */
const KEYS = [...'abcdefgh']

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

const LIMITER_NUMBERS = ['timeoutMs', 'keysMax']
/** Each integration, with its numeric options. */
const INTEGRATIONS: [create: (options: never) => unknown, names: string[]][] = [
  [(options) => new HearsayStore(cluster, options), LIMITER_NUMBERS],
  [(options) => fastifyStore(cluster, options), LIMITER_NUMBERS],
  [(options) => new HearsayThrottlerStorage(cluster, options), LIMITER_NUMBERS],
  [(options) => new HearsayDocuments(() => cluster, hocuspocus, options), ['timeoutMs']],
  [(options) => new HearsayPersistence(cluster, options), ['keepMs']],
  [(options) => new HearsayEmitter(cluster, options), ['concurrency']],
  [(options) => new HearsayClient(cluster, options), ['timeoutMs']],
  [(options) => new HearsayServer(cluster, options), ['gracePeriod']],
  [(options) => HearsayModule.forRoot({}, options), ['delayMs', 'timeoutMs']],
  [(options) => runCoordinator(cluster, options), ['minMembers', 'timeoutMs']],
  [(options) => hearsayDriver({ cluster, ...(options as object) }), ['ttl']],
  [(options) => new HearsayEvents(cluster, options), ['keepMs', 'keepBytesMax']],
  [(options) => new HearsayEvents(cluster).subscribe('topic', options), []],
  [(options) => createAdapter(cluster, options), ['heartbeatTimeout', 'requestsTimeout', 'recoveryBytesMax']],
  [(options) => new HearsayPubSub(cluster, options), []],
  [(options) => eventTarget(cluster, options), []],
  [(options) => resumableStream(cluster, options), []],
]

const flexibleLimiter = (options: object) =>
  new RateLimiterHearsay({ storeClient: cluster, points: 1, duration: 1, ...options })

test('each integration accepts numeric strings, and rejects other values when it is created', (t) => {
  for (const [create, names] of [...INTEGRATIONS, [flexibleLimiter, LIMITER_NUMBERS] as const]) {
    for (const name of names) {
      for (const value of ['1000', undefined]) t.notThrows(() => create({ [name]: value } as never))
      for (const value of ['1 minute', -1, Number.NaN, ''])
        t.throws(() => create({ [name]: value } as never), optionError(name))
    }
  }
  for (const name of ['points', 'duration', 'blockDuration'])
    t.throws(() => flexibleLimiter({ [name]: Number.NaN }), optionError(name))
})

test('each integration rejects an unknown option, but not the options that its host adds', (t) => {
  for (const [create] of INTEGRATIONS)
    t.throws(() => create({ nane: 'app' } as never), {
      code: 'ERR_HEARSAY_OPTION',
      message: /^unknown option nane/,
    })
  t.throws(() => createAdapter(cluster, { key: 'app' } as never), { message: /did you mean name\?$/ })
  t.notThrows(() => createAdapter(cluster, { heartbeatInterval: 5_000, requestsTimeout: 0 }))
  t.notThrows(() => hearsayDriver({ cluster, driver: 'hearsay/unstorage' } as never))
  t.notThrows(() => flexibleLimiter({ execEvenly: true }))
})

test('an invalid TTL does not store a value for ever', async (t) => {
  const store = new KeyvStore(cache(cluster, 'invalid TTL'))
  const driver = hearsayDriver({ cluster })
  await t.throwsAsync(store.set('key', 'value', Number.NaN), { message: /^ttl must be/ })
  await t.throwsAsync(driver.setItem('key', 'value', { ttl: Number.NaN }), optionError('ttl'))
  t.deepEqual([await store.get('key'), await driver.getItem('key')], [undefined, null])
})

test('a limit that is not numeric rejects requests instead of allowing all, and Infinity allows all', async (t) => {
  const storage = new HearsayThrottlerStorage(cluster, PATIENT)
  for (const unset of [undefined, Number.NaN] as never[])
    await t.throwsAsync(storage.increment('a', 60_000, unset, 60_000, 'default'), optionError('limit'))
  t.like(await storage.increment('a', 60_000, FOREVER, 60_000, 'default'), { isBlocked: false })

  const store = new HearsayStore(cluster)
  t.throws(() => store.init({ windowMs: 60_000, limit: Number.NaN }), optionError('limit'))
  await t.throwsAsync(store.increment('a'), optionError('limit'))

  const app = Fastify()
  await app.register(fastifyRateLimit, {
    max: () => Number.NaN,
    store: fastifyStore(cluster, { prefix: 'max:' }),
  })
  t.regex((await app.get('/', async () => 'page').inject('/')).json().message, /^max must be/)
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

test('a limiter with an invalid window fails each request with an error that names the option', async (t) => {
  const storage = new HearsayThrottlerStorage(cluster)
  const auth = hearsayStorage(cluster)
  let timeWindow: number
  const app = Fastify()
  await app.register(fastifyRateLimit, {
    timeWindow: () => timeWindow,
    store: fastifyStore(cluster, { prefix: 'window:' }),
  })
  app.get('/', async () => 'page')
  for (const invalid of [Number.NaN, undefined, '', '1 minute'] as never[]) {
    const store = new HearsayStore(cluster)
    t.throws(() => store.init({ windowMs: invalid }), optionError('windowMs'))
    await t.throwsAsync(store.increment('a'), optionError('windowMs'))
    await t.throwsAsync(storage.increment('a', invalid, 1, 0, 'default'), optionError('ttl'))
    await t.throwsAsync(auth.increment('a', invalid), optionError('rateLimit.window'))
    timeWindow = invalid
    t.regex((await app.inject('/')).json().message, /^timeWindow must be/)
  }
})

test('express-rate-limit does not start with an invalid window or limit, and starts once they are corrected', async (t) => {
  const store = new HearsayStore(cluster, PATIENT)
  const create = (options: object) =>
    rateLimit({ store, validate: false, logger: { error() {}, warn() {} }, ...options } as never)
  t.throws(() => create({ windowMs: Number.NaN }), optionError('windowMs'))
  t.throws(() => create({ limit: Number.NaN }), optionError('limit'))
  for (const options of [{ windowMs: undefined }, { windowMs: '60000', limit: 5 }]) {
    const limiter = create(options)
    await store.increment('corrected')
    await limiter.resetKey('corrected')
    t.is(await store.get('corrected'), undefined)
  }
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
  await new Keyv({ store: store as never }).set('a', 1, 3_600_000)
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
