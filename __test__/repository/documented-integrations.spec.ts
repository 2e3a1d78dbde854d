// Runs the manual's statement that every integration accepts a cluster, a `lazyCluster` or a function that
// returns a cluster.
import 'reflect-metadata'
import { promisify } from 'node:util'
import * as hocuspocus from '@hocuspocus/server'
import { NestFactory } from '@nestjs/core'
import { SpanKind, trace } from '@opentelemetry/api'
import { InMemorySpanExporter } from '@opentelemetry/sdk-trace'
import { Aedes } from 'aedes'
import test from 'ava'
import { rateLimit } from 'express-rate-limit'
import Fastify from 'fastify'
import { createPubSub } from 'graphql-yoga'
import { Keyv } from 'keyv'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { firstValueFrom } from 'rxjs'
import { Server } from 'socket.io'
import { createStorage } from 'unstorage'
import { cache, KeyvStore } from '../../ts/cache/index.ts'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../ts/integrations/mqemitter.ts'
import { HearsayModule } from '../../ts/integrations/nestjs.ts'
import { HearsayClient, HearsayServer } from '../../ts/integrations/nestjs-microservices.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { instrument } from '../../ts/integrations/opentelemetry.ts'
import { eventTarget, HearsayEvents, resumableStream } from '../../ts/integrations/pubsub.ts'
import { fastifyStore, HearsayStore, HearsayThrottlerStorage } from '../../ts/integrations/rate-limit.ts'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases, makeSteady } from '../support/steady.ts'
import { startTracingSdk } from '../support/tracing-sdk.mjs'
import { until } from '../support/until.ts'

const timeoutMs = 60_000
const HOUR = 3_600_000
const quota = { entriesMax: 1_000, bytesMax: 1_000_000 }
const members = await createSteadyCluster(2)
const [a, peer] = members.clusters as [Cluster, Cluster]
const lazy = lazyCluster({
  bind: '127.0.0.1:0',
  seeds: [a.self.address],
  profile: 'local',
  failureDetector: { patienceMs: 30_000 },
})

extendLeases()
staggerTests()

test.before(async () => {
  const started = makeSteady(await lazy())
  await Promise.all([started, a, peer].map((member) => member.ready({ members: 3, timeoutMs })))
  // A member's first limiter moves keys to that member, which must not happen between two hits of a test.
  for (const member of [a, started]) {
    await new HearsayThrottlerStorage(member, { timeoutMs }).increment('first', HOUR, 9, HOUR, 'first')
  }
})
test.after.always(async () => {
  await lazy.leave()
  await members.stopAll()
})

const sources = { cluster: a, lazyCluster: lazy, function: () => a, 'async function': async () => a }

for (const [name, source] of Object.entries(sources)) {
  test(`HearsaySessions(${name}) shares, lists and clears sessions`, async (t) => {
    const options = { name: `sessions ${name}`, ttlMs: HOUR, timeoutMs, quota }
    const [here, there] = [new HearsaySessions(source, options), new HearsaySessions(peer, options)]
    await new Promise((resolve, reject) =>
      here.set('id', { cookie: {}, user: 'ada' } as never, (error) =>
        error ? reject(error) : resolve(null),
      ),
    )
    t.like(await promisify(there.all).call(there), [{ id: 'id', user: 'ada' }])
    t.deepEqual(await promisify(here.ids).call(here), ['id'])
    await promisify(here.clear).call(here)
    t.is(await promisify(here.length).call(there), 0)
  })

  test(`hearsayStorage(${name}) shares a value under a key of any length`, async (t) => {
    const options = { name: `auth ${name}`, quota }
    const [here, there] = [hearsayStorage(source, options), hearsayStorage(peer, options)]
    const key = 'k'.repeat(5_000)
    await here.set(key, 'value', 3_600)
    await until(() => there.get(key))
    t.is(await there.get(key), 'value')
  })

  test(`hearsayDriver({ cluster: ${name} }) shares an item under a key of any length`, async (t) => {
    const options = { name: `storage ${name}`, ttl: 3_600, quota }
    const here = createStorage({ driver: hearsayDriver({ cluster: source, ...options }) })
    const there = createStorage({ driver: hearsayDriver({ cluster: Promise.resolve(peer), ...options }) })
    const key = 'k'.repeat(5_000)
    await here.setItem(key, true)
    await until(() => there.hasItem(key))
    t.deepEqual(await there.getKeys(), [key])
  })

  test(`HearsayPubSub(${name}) restores Date, BigInt and Buffer under a trigger of any length`, async (t) => {
    const trigger = 't'.repeat(5_000)
    const payload = { date: new Date(7), big: 7n, bytes: Buffer.from('7') }
    const heard: unknown[] = []
    await new HearsayPubSub(source, { name }).subscribe(trigger, (event) => void heard.push(event))
    await new HearsayPubSub(peer, { name }).publish(trigger, payload)
    await until(() => heard.length)
    t.deepEqual(heard, [payload])
  })

  test(`eventTarget(${name}) delivers a Yoga event to another member`, async (t) => {
    const options = { name: `yoga ${name}` }
    const events = createPubSub({ eventTarget: eventTarget(peer, options) }).subscribe('topic')
    const first = events.next()
    createPubSub({ eventTarget: eventTarget(source, options) }).publish('topic', new Date(7))
    t.deepEqual((await first).value, new Date(7))
    await events.return()
  })

  test(`HearsayEvents(${name}) replays buffered events for lastEventId 0`, async (t) => {
    const options = { name: `events ${name}`, keepMs: HOUR }
    const events = new HearsayEvents(source, options)
    await events.publish('orders', { id: 7 })
    for await (const [, order] of events.subscribe('orders', { lastEventId: '0' })) {
      t.deepEqual(order, { id: 7 })
      break
    }
  })

  test(`resumableStream(${name}) streams a response and records that it finished`, async (t) => {
    const streams = createResumableStreamContext({
      waitUntil: null,
      ...resumableStream(source, { name: `streams ${name}` }),
    })
    const start = (controller: ReadableStreamDefaultController<string>) => {
      controller.enqueue('answer')
      controller.close()
    }
    const stream = await streams.resumableStream('id', () => new ReadableStream({ start }))
    t.is((await stream?.getReader().read())?.value, 'answer')
    await until(async () => (await streams.hasExistingStream('id')) === 'DONE')
  })

  test(`HearsayEmitter(${name}) and HearsayPersistence deliver and retain an aedes message`, async (t) => {
    const unlimited = {
      sessionMs: Infinity,
      queueMax: Infinity,
      queueBytesMax: Infinity,
      subscriptionsMax: Infinity,
    }
    const persistence = new HearsayPersistence(source, { name: `mqtt ${name}`, quota, ...unlimited })
    const broker = await Aedes.createBroker({
      mq: new HearsayEmitter(source, { name: `mq ${name}`, concurrency: 100 }),
      persistence,
    })
    t.teardown(() => new Promise<void>((resolve) => broker.close(resolve)))
    const heard: unknown[] = []
    new HearsayEmitter(peer, { name: `mq ${name}` }).on('room/+', (message, done) => {
      heard.push(message.payload)
      done()
    })
    const payload = Buffer.from('21')
    await promisify(broker.publish).call(broker, {
      cmd: 'publish',
      topic: 'room/1',
      payload,
      qos: 0,
      retain: true,
      dup: false,
    })
    await until(() => heard.length)
    t.deepEqual(heard, [payload])
    t.like(await collect(persistence.createRetainedStream('room/#')), [{ topic: 'room/1' }])
  })

  test(`createAdapter(${name}) delivers serverSideEmit from a server that does not listen`, async (t) => {
    const options = { name: `io ${name}`, requestsTimeout: timeoutMs }
    const [here, there] = [
      new Server({ adapter: createAdapter(source, { ...options, emitOnly: true }) }),
      new Server({ adapter: createAdapter(peer, options) }),
    ]
    const heard: unknown[] = []
    there.on('report', (id) => heard.push(id))
    here.serverSideEmit('report', 7)
    await until(() => heard.length)
    t.deepEqual(heard, [7])
    await Promise.all([here, there].map((io) => io.of('/').adapter.close()))
  })

  test(`HearsayDocuments(${name}) sends a change to another server`, async (t) => {
    const open = (cluster: typeof source) => {
      const extensions = [new HearsayDocuments(cluster, hocuspocus, { name: `documents ${name}` })]
      return new hocuspocus.Hocuspocus({ extensions }).openDirectConnection('notes')
    }
    const [here, there] = [await open(source), await open(peer)]
    await here.transact((document) => document.getText('text').insert(0, 'hello'))
    await until(() => there.document?.getText('text').length)
    t.is(there.document?.getText('text').toString(), 'hello')
    await Promise.all([here.disconnect(), there.disconnect()])
  })

  test(`HearsayClient(${name}) gets the answer of a HearsayServer`, async (t) => {
    const server = new HearsayServer(source, { name: `nest ${name}`, concurrency: 4, queueMax: 4 })
    server.addHandler('double', async (n: number) => n * 2)
    await new Promise((resolve) => server.listen(resolve))
    const client = new HearsayClient(source, {
      name: `nest ${name}`,
      prefer: 'near',
      idempotent: true,
      timeoutMs,
    })
    t.is(await firstValueFrom(client.send('double', 21)), 42)
    await client.close()
    await server.close()
  })

  test(`runCoordinator(${name}) grants a run to one member`, async (t) => {
    const run = `${name}:${new Date().toISOString()}`
    const coordinators = [source, peer].map((cluster) =>
      runCoordinator(cluster, { minMembers: 2, timeoutMs }),
    )
    t.deepEqual(
      (await Promise.all(coordinators.map((coordinator) => coordinator.shouldRun(run, HOUR)))).sort(),
      [false, true],
    )
  })

  test.serial(`HearsayStore(${name}) and HearsayThrottlerStorage count hits`, async (t) => {
    const store = new HearsayStore(source, { prefix: `express ${name}`, timeoutMs })
    rateLimit({ windowMs: HOUR, limit: 100, store })
    await store.increment('client')
    t.is((await store.increment('client')).totalHits, 2)
    const throttler = new HearsayThrottlerStorage(source, { prefix: `nest ${name}`, timeoutMs })
    t.like(await throttler.increment('client', HOUR, 1, HOUR, 'default'), { totalHits: 1, isBlocked: false })
  })

  test.serial(`fastifyStore(${name}) answers 429 above the limit`, async (t) => {
    const app = Fastify()
    t.teardown(() => app.close())
    await app.register(import('@fastify/rate-limit'), {
      max: 1,
      timeWindow: HOUR,
      store: fastifyStore(source, { prefix: name, timeoutMs }),
    })
    app.get('/', () => 'ok')
    t.deepEqual([(await app.inject('/')).statusCode, (await app.inject('/')).statusCode], [200, 429])
  })

  test.serial(
    `RateLimiterHearsay({ storeClient: ${name} }) has penalty, reward, block, set, get and delete`,
    async (t) => {
      const limiter = new RateLimiterHearsay({
        storeClient: source,
        keyPrefix: name,
        points: 5,
        duration: 3_600,
        timeoutMs,
      })
      t.is((await limiter.consume('ada', 0.5)).consumedPoints, 0.5)
      t.is((await limiter.penalty('ada', 2)).consumedPoints, 2.5)
      t.is((await limiter.reward('ada', 1)).consumedPoints, 1.5)
      await limiter.set('ada', 4, 3_600)
      t.is((await limiter.get('ada'))?.consumedPoints, 4)
      await limiter.block('ada', 3_600)
      await t.throwsAsync(limiter.consume('ada'), { any: true })
      t.true(await limiter.delete('ada'))
      t.is(await limiter.get('ada'), null)
    },
  )
}

async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = []
  for await (const item of items) all.push(item)
  return all
}

test('KeyvStore and hearsayDriver accept a function that returns a cache', async (t) => {
  const open = async () => cache(await lazy(), 'pages', { ttlMs: HOUR })
  const keyv = new Keyv({ store: new KeyvStore(open), namespace: 'users' })
  const storage = createStorage({ driver: hearsayDriver({ cache: open }) })
  await Promise.all([keyv.set('key', 'keyv'), storage.setItem('key', 'unstorage')])
  t.deepEqual([await keyv.get('key'), await storage.getItem('key')], ['keyv', 'unstorage'])
})

test('lazyCluster() and hearsayDriver() without options use the member of the process', async (t) => {
  t.is(await lazyCluster()(), await lazy())
  await createStorage({ driver: hearsayDriver() }).setItem('shared', 7)
  const there = createStorage({ driver: hearsayDriver({ cluster: peer }) })
  await until(() => there.hasItem('shared'))
  t.is(await there.getItem('shared'), 7)
})

test('hearsayStorage calls a cluster function again until it has succeeded once', async (t) => {
  let calls = 0
  const storage = hearsayStorage(async () => {
    if (++calls === 1) throw new Error('not yet')
    return a
  })
  await t.throwsAsync(async () => storage.get('key'), { message: 'not yet' })
  await storage.set('key', 'value', 3_600)
  t.is(await storage.get('key'), 'value')
  t.is(calls, 2)
})

test('instrument(lazyCluster) traces a request in a namespace', async (t) => {
  const exporter = new InMemorySpanExporter()
  startTracingSdk(exporter)
  instrument(lazy)
  peer.namespace('traced').respond('ping', () => 'pong')
  const traced = (await lazy()).namespace('traced')
  await trace
    .getTracer('test')
    .startActiveSpan('parent', () => traced.request('m1', 'ping', null, { timeoutMs }))
  await until(() => exporter.getFinishedSpans().length)
  t.like(exporter.getFinishedSpans(), [{ name: 'traced', kind: SpanKind.CLIENT }])
})

test('HearsayModule.forRoot(lazyCluster) provides the running member', async (t) => {
  const app = await NestFactory.createApplicationContext(HearsayModule.forRoot(lazy), {
    logger: false,
    abortOnError: false,
  })
  t.is(app.get(Cluster), await lazy())
})
