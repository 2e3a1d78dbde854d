import { Readable } from 'node:stream'
import test from 'ava'
import mqemitter from 'mqemitter'
import { type Cluster, lazyCluster } from '../../ts/index.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { currentMember } from '../../ts/lazy-cluster.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { mqtt5Test, startBroker } from './mqtt-brokers.ts'

const will = { topic: 'status', payload: 'offline', qos: 1 } as const
const STOPPED = { code: 'ERR_HEARSAY_STOPPED' }

const listen = (emitter: HearsayEmitter): Promise<void> =>
  new Promise((resolve, reject) => {
    emitter.on(
      'news',
      (_, done) => done(),
      (error?: Error) => (error ? reject(error) : resolve()),
    )
  })

/** The queue of a mercurius subscription. */
const createQueue = (): Readable & { close?: (() => void)[] } =>
  new Readable({ objectMode: true, read() {} }).on('error', () => {})

staggerTests()

for (const [name, options] of Object.entries({
  'both adapters': () => ({}),
  'only the emitter': () => ({ persistence: undefined }),
  'only the persistence': () => ({ mq: mqemitter() }),
}))
  test(`a broker with ${name} disconnects its subscribers when its member stops, and accepts no new ones`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const [leaving, staying] = tc.clusters as [Cluster, Cluster]
    const [a, b] = [await startBroker(t, leaving, options()), await startBroker(t, staying, options())]
    const clients = [await a.login('session', { will }), await a.login('clean', { clean: true })]
    const other = await b.login('other')
    for (const client of [...clients, other]) await client.subscribeAsync('news', { qos: 1 })
    await leaving.leave()
    await until(() => clients.every(({ connected }) => !connected))
    await t.throwsAsync(async () => (await a.login('late', { clean: true })).subscribeAsync('news'))
    await b.publish('news', 'still here')
    await until(() => other.received.length > 0)
  })

mqtt5Test(
  'MQTT 5 clients of a stopped member keep their sessions, and its broker emits no error',
  async (t) => {
    await using tc = await createSteadyCluster(2)
    const [stopping, staying] = tc.clusters as [Cluster, Cluster]
    const [a, b] = [await startBroker(t, stopping), await startBroker(t, staying)]
    const session = { protocolVersion: 5, will, properties: { sessionExpiryInterval: 600 } } as const
    const clients = [await a.login('session', session), await a.login('brief', { protocolVersion: 5, will })]
    for (const client of clients) await client.subscribeAsync('news', { qos: 1 })
    await stopping.leave()
    await until(() => clients.every(({ connected }) => !connected))
    await b.publish('news', 'missed')
    const moved = await b.login('session', session)
    await until(() => moved.received.length > 0)
    t.deepEqual([moved.sessionPresent, moved.received], [true, ['missed']])
  },
)

test('a client that is logging in when the member stops is disconnected', async (t) => {
  const cluster = await startSteadyMember()
  const { aedes, login } = await startBroker(t, cluster, { mq: mqemitter() })
  await (await login('slow')).subscribeAsync('news')
  const authorizations: (() => void)[] = []
  aedes.authorizeSubscribe = (_, subscription, done) =>
    void authorizations.push(() => done(null, subscription))
  const attempt = login('slow')
  await until(() => authorizations.length > 0)
  await cluster.stop()
  for (const authorize of authorizations) authorize()
  // The broker may still send its CONNACK.
  const client = await attempt.catch(() => undefined)
  await t.notThrowsAsync(until(() => !client?.connected))
})

test('the streams of a stopped persistence are empty, because aedes would crash on an error', async (t) => {
  const cluster = await startSteadyMember()
  const { persistence, publish, queued } = await startBroker(t, cluster)
  await publish('config', 'v1', { retain: true })
  await cluster.stop()
  t.deepEqual(await persistence.createRetainedStreamCombi(['config', '#']).toArray(), [])
  t.deepEqual(await queued('device'), [])
})

test('a new listener gets an error once the member has stopped', async (t) => {
  const cluster = await startSteadyMember()
  const emitters = [new HearsayEmitter(cluster), new HearsayEmitter(() => cluster)]
  for (const emitter of emitters) await listen(emitter)
  await cluster.leave()
  for (const emitter of emitters) await t.throwsAsync(listen(emitter), STOPPED)
})

test('a mercurius subscription receives its topics until it closes, and fails when the member stops', async (t) => {
  const cluster = await startSteadyMember()
  const emitter = new HearsayEmitter(cluster)
  const [open, closed] = [createQueue(), createQueue()]
  for (const queue of [open, closed]) for (const topic of ['a', 'b']) await emitter.subscribe(topic, queue)
  for (const close of closed.close ?? []) close()
  for (const topic of ['a', 'b', 'c']) emitter.publish({ topic, payload: topic })
  t.deepEqual([open.read(), open.read(), open.read(), closed.read()], ['a', 'b', null, null])
  await cluster.leave()
  await t.throwsAsync(open.toArray(), STOPPED)
  t.false(closed.destroyed)
  await t.throwsAsync(emitter.subscribe('a', createQueue()), STOPPED)
})

test('after lazyCluster has left, other listeners move to a new member, but a broker starts none', async (t) => {
  const lazy = lazyCluster({ bind: '127.0.0.1:0' })
  t.teardown(() => lazy.leave())
  const emitter = new HearsayEmitter(lazy, { name: 'other' })
  const queue = createQueue()
  await emitter.subscribe('news', queue)
  const { login, publish } = await startBroker(t, lazy)
  const client = await login('device', { will })
  await lazy.leave()
  await until(() => !client.connected)
  await t.throwsAsync(publish('news', 'late', { qos: 0 }), STOPPED)
  t.is(await currentMember(), undefined)
  await listen(emitter)
  t.not(await currentMember(), undefined)
  emitter.publish({ topic: 'news', payload: 'moved' })
  t.is(queue.read(), 'moved')
})
