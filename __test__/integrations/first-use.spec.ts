import { AsyncLocalStorage } from 'node:async_hooks'
import { once } from 'node:events'
import { promisify } from 'node:util'
import * as hocuspocus from '@hocuspocus/server'
import { Aedes } from 'aedes'
import test from 'ava'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { firstValueFrom } from 'rxjs'
import { Server } from 'socket.io'
import { cache, KeyvStore } from '../../ts/cache/index.ts'
import { FirstUse } from '../../ts/first-use.ts'
import type { Cluster } from '../../ts/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../ts/integrations/mqemitter.ts'
import { HearsayClient, HearsayServer } from '../../ts/integrations/nestjs-microservices.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { instrument } from '../../ts/integrations/opentelemetry.ts'
import { eventTarget, HearsayEvents, resumableStream } from '../../ts/integrations/pubsub.ts'
import { fastifyStore, HearsayStore, HearsayThrottlerStorage } from '../../ts/integrations/rate-limit.ts'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

type Source = () => Promise<Cluster>

/**
 * Each case creates an integration, as a module would at load time, and returns its first call with the
 * expected result.
 */
const CASES: Readonly<Record<string, (cluster: Source) => [use: () => Promise<unknown>, expected: unknown]>> =
  {
    'better-auth'(cluster) {
      const storage = hearsayStorage(cluster)
      return [() => storage.set('a', '1').then(() => storage.get('a')), '1']
    },
    'express-session'(cluster) {
      const store = new HearsaySessions(cluster)
      const set = () => new Promise((done) => store.set('a', { n: 1 }, done))
      return [() => set().then(() => promisify(store.get).call(store, 'a')), { n: 1 }]
    },
    'express-rate-limit'(cluster) {
      const store = new HearsayStore(cluster)
      store.init({ windowMs: 600_000 })
      return [() => Promise.all([1, 2].map(async () => (await store.increment('a')).totalHits)), [1, 2]]
    },
    '@fastify/rate-limit'(cluster) {
      const store = new (fastifyStore(cluster))({})
      return [() => new Promise((done) => store.incr('a', (_, count) => done(count?.current), 600_000, 5)), 1]
    },
    '@nestjs/throttler'(cluster) {
      const storage = new HearsayThrottlerStorage(cluster)
      return [async () => (await storage.increment('a', 600_000, 5, 0, 'default')).totalHits, 1]
    },
    'rate-limiter-flexible'(cluster) {
      const limiter = new RateLimiterHearsay({ storeClient: cluster, points: 5, duration: 600 })
      return [async () => (await limiter.consume('a')).remainingPoints, 4]
    },
    'node-cron'(cluster) {
      const { shouldRun } = runCoordinator(cluster)
      const key = 'backup:2026-01-31T00:00:00.000Z'
      return [async () => [await shouldRun(key, 1_000), await shouldRun(key, 1_000)], [true, false]]
    },
    unstorage(cluster) {
      const driver = hearsayDriver({ cluster })
      return [() => driver.setItem('a', '1').then(() => driver.getItem('a')), '1']
    },
    'unstorage on a cache'(cluster) {
      const driver = hearsayDriver({ cache: () => cluster().then((started) => cache(started, 'items')) })
      return [() => driver.setItem('a', '1').then(() => driver.getItem('a')), '1']
    },
    keyv(cluster) {
      const store = new KeyvStore(async () => cache(await cluster(), 'items'))
      return [() => store.set('a', '1').then(() => store.get('a')), '1']
    },
    'graphql-subscriptions'(cluster) {
      const pubsub = new HearsayPubSub(cluster)
      const use = () =>
        new Promise((done) => void pubsub.subscribe('a', done).then(() => pubsub.publish('a', 1)))
      return [use, 1]
    },
    'GraphQL Yoga'(cluster) {
      const target = eventTarget(cluster)
      const use = async (): Promise<unknown> => {
        const received: unknown[] = []
        target.addEventListener('a', ({ detail }: { detail: unknown }) => received.push(detail))
        for (const detail of [1, 2, 3]) target.dispatchEvent({ type: 'a', detail })
        await until(() => received.length === 3)
        return received
      }
      return [use, [1, 2, 3]]
    },
    tRPC(cluster) {
      const events = new HearsayEvents(cluster)
      const use = async (): Promise<unknown> => {
        await using loop = events.subscribe('a')
        await events.publish('a', 1)
        for await (const [, data] of loop) return data
        return undefined
      }
      return [use, 1]
    },
    'resumable-stream'(cluster) {
      const context = createResumableStreamContext({ waitUntil: null, ...resumableStream(cluster) })
      const source = () => new ReadableStream<string>({ start: (stream) => stream.enqueue('text') })
      return [
        async () => (await (await context.resumableStream('a', source))?.getReader().read())?.value,
        'text',
      ]
    },
    mqemitter(cluster) {
      const [one, other] = [new HearsayEmitter(cluster), new HearsayEmitter(cluster)]
      const use = () =>
        new Promise((done) => {
          other.on('a/+', ({ topic }, next) => {
            done(topic)
            next()
          })
          one.emit({ topic: 'a/b' })
        })
      return [use, 'a/b']
    },
    aedes(cluster) {
      const persistence = new HearsayPersistence(cluster)
      const use = async (): Promise<unknown> => {
        const broker = await Aedes.createBroker({ persistence })
        await persistence.storeRetained({ topic: 'a', payload: Buffer.from('1'), retain: true } as never)
        const retained: unknown[] = []
        for await (const { topic } of persistence.createRetainedStream('a')) retained.push(topic)
        await promisify(broker.close).call(broker)
        return retained
      }
      return [use, ['a']]
    },
    'NestJS microservices'(cluster) {
      const [server, client] = [new HearsayServer(cluster), new HearsayClient(cluster)]
      server.addHandler('next', async (given: unknown) => Number(given) + 1)
      const use = () =>
        new Promise((done) => server.listen(done)).then(() => firstValueFrom(client.send('next', 1)))
      return [use, 2]
    },
    Hocuspocus(cluster) {
      const create = () =>
        new hocuspocus.Hocuspocus({ quiet: true, extensions: [new HearsayDocuments(cluster, hocuspocus)] })
      const server = create()
      const use = async (): Promise<unknown> => {
        const connection = await server.openDirectConnection('a')
        await connection.transact((document) => document.getText('t').insert(0, 'text'))
        const text = connection.document?.getText('t').toString()
        await connection.disconnect()
        return text
      }
      return [use, 'text']
    },
    'Socket.IO'(cluster) {
      const [one, other] = [1, 2].map(() => new Server({ adapter: createAdapter(cluster) })) as [
        Server,
        Server,
      ]
      other.on('double', (n: number, answer: (n: number) => void) => answer(2 * n))
      return [() => one.serverSideEmitWithAck('double', 2), [4]]
    },
  }

for (const [name, setUp] of Object.entries(CASES)) {
  test.serial(`${name} starts its cluster at the first use, and not before`, async (t) => {
    await using tc = await createSteadyCluster(1)
    let calls = 0
    const [use, expected] = setUp(async () => {
      calls++
      await new Promise(setImmediate)
      return tc.clusters[0] as Cluster
    })
    await new Promise(setImmediate)
    t.is(calls, 0)
    t.deepEqual(await use(), expected)
    // A function that returns a cache is called at each use.
    t.is(calls, /cache|keyv/.test(name) ? 2 : 1)
  })
}

test('when one integration starts the cluster, the others with the same function attach to it', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const source = async (): Promise<Cluster> => b
  const stop = instrument(source)
  new HearsayStore(source)
  const idle = new Server({ adapter: createAdapter(source) })
  await hearsayStorage(source).get('a')
  t.throws(() => instrument(b), { message: /already instrumented/ })
  stop()
  instrument(b)()
  const emitter = new Server({ adapter: createAdapter(async () => a, { requestsTimeout: 60_000 }) })
  idle.on('ping', (answer: (text: string) => void) => answer('pong'))
  t.deepEqual(await emitter.serverSideEmitWithAck('ping'), ['pong'])
})

test.serial('a failed start rejects the waiting calls, warns for subscribers, and is retried', async (t) => {
  await using tc = await createSteadyCluster(1)
  const failures = [new Error('no port')]
  const pubsub = new HearsayPubSub(async () => {
    const failure = failures.pop()
    if (failure) throw failure
    return tc.clusters[0] as Cluster
  })
  const received: unknown[] = []
  const warned = once(process, 'warning')
  void pubsub.subscribe('a', (payload) => received.push(payload))
  await t.throwsAsync(pubsub.publish('a', 1), { message: 'no port' })
  t.regex((await warned)[0].message, /subscribers get no messages .* no port/)
  await pubsub.publish('a', 2)
  await until(() => received.length > 0)
  t.deepEqual(received, [2])
  await t.throwsAsync(hearsayStorage((() => 'cluster') as never).get('a'), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('up to 10,000 calls queue for the start in order, and further calls are rejected', async (t) => {
  await using tc = await createSteadyCluster(1)
  const order: number[] = []
  const part = new FirstUse(
    async () => tc.clusters[0] as Cluster,
    () => order,
  )
  const numbers = Array.from({ length: 10_000 }, (_, n) => n)
  const calls = numbers.map((n) => part.use((list) => list.push(n)))
  await t.throwsAsync(
    part.use(() => {}),
    { code: 'ERR_HEARSAY_BUSY' },
  )
  await Promise.all(calls)
  t.deepEqual(order, numbers)
  const problem = tc.clusters[0]?.health().problems.find(({ code }) => code === 'limit-reached')
  t.deepEqual(problem?.evidence, { detail: 'calls waiting for the member to start', max: 10_000 })
})

test('calls that wait for the start keep their own async context', async (t) => {
  await using tc = await createSteadyCluster(1)
  const request = new AsyncLocalStorage<string>()
  const part = new FirstUse(
    async () => tc.clusters[0] as Cluster,
    () => ({ openedIn: request.getStore() }),
  )
  const call = (id: string) =>
    request.run(id, () => part.use(({ openedIn }) => [openedIn, request.getStore()]))
  t.deepEqual(await Promise.all([call('first'), call('second')]), [
    [undefined, 'first'],
    [undefined, 'second'],
  ])
})

test('each integration rejects a promise in place of its options', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const options = Promise.resolve({}) as never
  const classes: (new (cluster: Cluster, options: never) => object)[] = [
    HearsaySessions,
    HearsayPubSub,
    HearsayEmitter,
    HearsayPersistence,
    HearsayClient,
    HearsayServer,
    HearsayEvents,
    HearsayStore,
    HearsayThrottlerStorage,
  ]
  const functions = [
    hearsayStorage,
    runCoordinator,
    instrument,
    eventTarget,
    resumableStream,
    fastifyStore,
    createAdapter,
  ]
  const rejected = { code: 'ERR_HEARSAY_OPTION', message: /got a promise/ }
  for (const Class of classes) t.throws(() => new Class(cluster, options), rejected, Class.name)
  for (const create of functions) t.throws(() => create(cluster, options), rejected, create.name)
  t.throws(() => new HearsayDocuments(cluster, hocuspocus, options), rejected)
  t.throws(() => new RateLimiterHearsay(options), rejected)
  t.throws(() => hearsayDriver(options), rejected)
  cache(cluster, 'open')
  for (const name of ['open', 'new']) t.throws(() => cache(cluster, name, options), rejected)
})
