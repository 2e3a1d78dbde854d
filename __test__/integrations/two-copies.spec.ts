// The sources and `dist` are two copies of hearsay, like the bundles of one framework process.
import { createRequire } from 'node:module'
import { promisify } from 'node:util'
import * as hocuspocus from '@hocuspocus/server'
import { NestFactory } from '@nestjs/core'
import { context, createContextKey } from '@opentelemetry/api'
import { Aedes } from 'aedes'
import test from 'ava'
import { interval, lastValueFrom, map, take, toArray } from 'rxjs'
import { Server } from 'socket.io'
import { cache } from '../../ts/cache/index.ts'
import { AbortError } from '../../ts/common/errors.ts'
import { outsideTrace } from '../../ts/common/untraced.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster, HearsayError, lazyCluster } from '../../ts/index.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../ts/integrations/mqemitter.ts'
import { HearsayModule } from '../../ts/integrations/nestjs.ts'
import { HearsayClient, HearsayServer } from '../../ts/integrations/nestjs-microservices.ts'
import { instrument } from '../../ts/integrations/opentelemetry.ts'
import { HearsayEvents } from '../../ts/integrations/pubsub.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { leaveNow } from '../../ts/operation/leave-now.ts'
import { presence } from '../../ts/presence/index.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, startSteadyMember } from '../support/steady.ts'
import { startTracingSdk } from '../support/tracing-sdk.mjs'
import { until } from '../support/until.ts'

const load = (entry: string) => createRequire(import.meta.url)(`../../dist/${entry}.cjs`)
const copy: typeof import('../../ts/index.ts') &
  typeof import('../../ts/cache/index.ts') &
  typeof import('../../ts/counters/index.ts') &
  typeof import('../../ts/presence/index.ts') &
  typeof import('../../ts/integrations/graphql-subscriptions.ts') &
  typeof import('../../ts/integrations/hocuspocus.ts') &
  typeof import('../../ts/integrations/mqemitter.ts') &
  typeof import('../../ts/integrations/nestjs.ts') &
  typeof import('../../ts/integrations/nestjs-microservices.ts') &
  typeof import('../../ts/integrations/socket-io.ts') &
  typeof import('../../ts/integrations/opentelemetry.ts') &
  typeof import('../../ts/integrations/pubsub.ts') = {
  ...load('index'),
  ...load('cache/index'),
  ...load('counters/index'),
  ...load('presence/index'),
  ...load('integrations/graphql-subscriptions'),
  ...load('integrations/hocuspocus'),
  ...load('integrations/mqemitter'),
  ...load('integrations/nestjs'),
  ...load('integrations/nestjs-microservices'),
  ...load('integrations/socket-io'),
  ...load('integrations/opentelemetry'),
  ...load('integrations/pubsub'),
}

staggerTests()

test('events that one copy publishes reach the subscribers of another', async (t) => {
  await using cluster = await Cluster.start()
  const data = { bytes: Buffer.of(1, 2) }
  const event = new HearsayEvents(cluster).subscribe('topic').next()
  await new copy.HearsayEvents(cluster).publish('topic', data)
  t.deepEqual((await event).value[1], data)

  const received: unknown[] = []
  await new HearsayPubSub<{ topic: object }>(cluster).subscribe('topic', (one) => received.push(one))
  await new copy.HearsayPubSub<{ topic: object }>(cluster).publish('topic', data)
  await until(() => received.length > 0)
  t.deepEqual(received, [data])
})

test('copies share a cache although each has its own load function', async (t) => {
  await using cluster = await startSteadyMember()
  const users = cache(cluster, 'users', { ttlMs: 60_000, load: (key) => `user ${key}` })
  const same = copy.cache(cluster, 'users', { ttlMs: 60_000, load: (key) => `user ${key}` })
  t.is(same, users)
  t.is(await same.get('1'), 'user 1')
  t.throws(() => copy.cache(cluster, 'users', { ttlMs: 1_000, load: String }), { message: /'ttlMs'/ })
  t.throws(() => copy.cache(cluster, 'users', { ttlMs: 60_000 }), { message: /'load'/ })
  t.throws(() => cache(cluster, 'users', { ttlMs: 60_000, load: String }), { message: /'load'/ })
})

test('copies share presence and counters', async (t) => {
  await using cluster = await Cluster.start()
  t.is(copy.presence(cluster), presence(cluster))
  t.is(copy.counters(cluster, 'views'), counters(cluster, 'views'))
})

test('counters of another copy can be exposed, and are flushed when the process exits', async (t) => {
  await using seed = await startSteadyMember()
  await using cluster = await startSteadyMember({ seeds: [seed.self.address] })
  await cluster.ready({ members: 2 })
  const views = copy.counters(cluster, 'views', { expose: true })
  views.add('page', 2)
  const { url } = await cluster.listen({ port: 0 })
  t.regex(await (await fetch(`${url}/v1/counters/views`)).text(), /"page"/)
  views.add('page', 3)
  leaveNow(cluster)
  await until(() => counters(seed, 'views').get('page') === 5)
})

test('another copy instruments a member, whose callbacks then leave the trace', async (t) => {
  await using cluster = await Cluster.start()
  const stop = copy.instrument(cluster)
  t.throws(() => instrument(cluster), { message: /already instrumented/ })
  stop()

  startTracingSdk()
  const key = createContextKey('request')
  const read = () => context.active().getValue(key)
  const seen = context.with(context.active().setValue(key, 'traced'), () => [read(), outsideTrace(read)])
  t.deepEqual(seen, ['traced', undefined])
})

test('instanceof recognizes the errors of another copy, and still distinguishes classes', async (t) => {
  class Special extends HearsayError {}
  const errors = [
    new copy.HearsayError('ERR_HEARSAY_BUSY', ''),
    await copy.Cluster.start({ signal: AbortSignal.abort() }).catch((error) => error),
    new Special('ERR_HEARSAY_BUSY', ''),
    new Error(),
    null,
  ]
  const classes = { HearsayError, AbortError, Special }
  t.not(copy.HearsayError, HearsayError)
  t.deepEqual(
    errors.map((error) =>
      Object.entries(classes).flatMap(([name, type]) => (error instanceof type ? name : [])),
    ),
    [['HearsayError'], ['AbortError'], ['HearsayError', 'Special'], [], []],
  )
})

test('Socket.IO servers of two copies find each other and a server of another member', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const options = { requestsTimeout: 60_000, heartbeatTimeout: 600_000 }
  const adapters = [createAdapter(a, options), copy.createAdapter(a, options), createAdapter(b, options)]
  const servers = adapters.map((adapter, n) =>
    new Server({ adapter })
      .of('/')
      .on('who', (bytes: Buffer, answer: (text: string) => void) => answer(`${n} ${bytes.toString()}`)),
  )
  const queryFrom = async (n: number, others: number) => {
    await until(async () => (await servers[n]?.adapter.serverCount()) === others + 1)
    return (await servers[n]?.serverSideEmitWithAck('who', Buffer.from('asked')))?.sort()
  }
  t.deepEqual(await queryFrom(1, 2), ['0 asked', '2 asked'])
  t.deepEqual(await queryFrom(2, 2), ['0 asked', '1 asked'])
  await servers[0]?.adapter.close()
  t.deepEqual(await queryFrom(2, 1), ['1 asked'])
})

test('MQTT brokers of two copies get each message once, also with an emitter of the other copy', async (t) => {
  await using cluster = await Cluster.start()
  const brokers = await Promise.all([
    Aedes.createBroker({
      mq: new HearsayEmitter(cluster),
      persistence: new copy.HearsayPersistence(cluster),
    }),
    Aedes.createBroker({
      mq: new copy.HearsayEmitter(cluster),
      persistence: new HearsayPersistence(cluster),
    }),
  ])
  const messages: string[][] = [[], []]
  for (const [n, broker] of brokers.entries()) {
    const listener = ({ payload }: { payload: unknown }, done: () => void): void => {
      messages[n]?.push(String(payload))
      done()
    }
    await new Promise<void>((subscribed) => broker.subscribe('room/+', listener, subscribed))
  }
  for (const [n, broker] of brokers.entries()) {
    const packet = { cmd: 'publish', topic: `room/${n}`, payload: Buffer.from(`${n}`), qos: 1, retain: true }
    await promisify(broker.publish).call(broker, packet as never)
    await until(() => messages.every(({ length }) => length > n))
  }
  t.deepEqual(messages, [
    ['0', '1'],
    ['0', '1'],
  ])
  await Promise.all(brokers.map((broker) => promisify(broker.close).call(broker)))
})

test('Hocuspocus servers of two copies share a document with each other and with another member', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const open = async (Documents: typeof HearsayDocuments, cluster: Cluster) => {
    const extensions = [new Documents(cluster, hocuspocus, { timeoutMs: 60_000 })]
    const connection = await new hocuspocus.Hocuspocus({ extensions }).openDirectConnection('notes')
    const text = connection.document?.getText('text')
    const append = (word: string) => connection.transact(() => text?.insert(text.length, word))
    return { connection, append, has: (words: string) => until(() => text?.toString() === words) }
  }
  const first = await open(HearsayDocuments, a)
  await first.append('1')
  const second = await open(copy.HearsayDocuments, a)
  t.is(second.connection.document?.getText('text').toString(), '1')
  await second.append('2')
  await first.has('12')

  // The remaining server must keep responding for this member.
  await first.connection.disconnect()
  await second.append('3')
  const remote = await open(HearsayDocuments, b)
  await remote.has('123')
  await remote.append('4')
  await second.has('1234')
  await Promise.all([second, remote].map(({ connection }) => connection.disconnect()))
})

test('NestJS services of two copies stream their observables from one member', async (t) => {
  await using cluster = await Cluster.start()
  const servers = [new HearsayServer(cluster), new copy.HearsayServer(cluster)]
  for (const [n, server] of servers.entries()) {
    server.addHandler(`count ${n}`, async () =>
      interval(1).pipe(
        take(3),
        map((value) => `${n} ${value}`),
      ),
    )
    t.is(await new Promise((listening) => server.listen(listening)), undefined)
  }
  const client = new copy.HearsayClient(cluster)
  const all = (pattern: string) => lastValueFrom(client.send(pattern, {}).pipe(toArray()))
  t.deepEqual(await Promise.all([all('count 0'), all('count 1')]), [
    ['0 0', '0 1', '0 2'],
    ['1 0', '1 1', '1 2'],
  ])
  await servers[0]?.close()
  t.deepEqual(await all('count 1'), ['1 0', '1 1', '1 2'])

  // A pattern has one handler in a process. The rejected server must leave none of its other handlers behind.
  const duplicate = new HearsayServer(cluster)
  for (const pattern of ['other', 'count 1']) duplicate.addHandler(pattern, async () => 'duplicate')
  t.like(await new Promise((listening) => duplicate.listen(listening)), { code: 'ERR_HEARSAY_ARGUMENT' })
  const hasty = new HearsayClient(cluster, { timeoutMs: 100 })
  await t.throwsAsync(lastValueFrom(hasty.send('other', {})), { instanceOf: HearsayError })
})

test('NestJS modules of two copies provide the one member of lazyCluster', async (t) => {
  const imports = [
    HearsayModule.forRoot(lazyCluster({ bind: '127.0.0.1:0' })),
    copy.HearsayModule.forRoot(copy.lazyCluster()),
  ]
  const options = { logger: false, abortOnError: false } as const
  const app = await NestFactory.createApplicationContext({ module: class App {}, imports }, options)
  const cluster = app.get(Cluster)
  t.is(app.get(copy.Cluster), cluster)
  await app.close()
  t.false(cluster.health().live)
})
