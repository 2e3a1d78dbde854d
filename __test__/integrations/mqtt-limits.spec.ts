import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { Aedes, type AedesOptions } from 'aedes'
import test, { type ExecutionContext } from 'ava'
import mqtt, { connectAsync, type IClientOptions, type MqttClient } from 'mqtt'
import type { Cluster } from '../../ts/index.ts'
import { values } from '../../ts/integrations/common/values.ts'
import {
  HearsayEmitter,
  HearsayPersistence,
  type PersistenceOptions,
} from '../../ts/integrations/mqemitter.ts'
import { createTopicMatcher, TopicTree } from '../../ts/integrations/mqtt/topic-tree.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { seeded } from '../support/seeded.ts'
import { staggerTests } from '../support/stagger.ts'
import { countCalls, mostPerTurn } from '../support/turns.ts'
import { until } from '../support/until.ts'

process.removeAllListeners('warning')

interface Broker {
  cluster: Cluster
  aedes: Aedes
  persistence: HearsayPersistence
  url: string
  login(clientId: string, options?: IClientOptions): Promise<MqttClient>
  queued(id: string): Promise<string[]>
}

async function broker(t: ExecutionContext, cluster: Cluster, options?: PersistenceOptions): Promise<Broker> {
  const persistence = new HearsayPersistence(cluster, options)
  const aedes = await Aedes.createBroker({ mq: new HearsayEmitter(cluster), persistence })
  const server = createServer(aedes.handle).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(async () => {
    await new Promise<void>((resolve) => aedes.close(resolve))
    await persistence.destroy()
    server.close()
  })
  const url = `mqtt://127.0.0.1:${(server.address() as AddressInfo).port}`
  return {
    cluster,
    aedes,
    persistence,
    url,
    login: (clientId, more) => connectAsync(url, { clientId, clean: false, reconnectPeriod: 0, ...more }),
    queued: async (id) =>
      (await persistence.outgoingStream({ id }).toArray()).map(({ payload }) => `${payload}`),
  }
}

async function brokers(
  t: ExecutionContext,
  options?: PersistenceOptions,
  limits = {},
): Promise<[Broker, Broker]> {
  const tc = await createTestCluster(2, { limits, logger: {} })
  t.teardown(() => tc[Symbol.asyncDispose]())
  return (await Promise.all(tc.clusters.map((cluster) => broker(t, cluster, options)))) as [Broker, Broker]
}

/** Subscribes a client to a filter and disconnects it, which leaves an offline session. */
async function createOfflineSession({ login }: Broker, id: string, filter = '#'): Promise<void> {
  const client = await login(id)
  await client.subscribeAsync(filter, { qos: 1 })
  await client.endAsync()
}

/** Publishes with QoS 2. Rejects if the broker closes the connection. */
async function publish({ login }: Broker, payloads: string[], retain = false): Promise<void> {
  const client = await login('sensor', { clean: true })
  const closed = once(client as never, 'close').then(() =>
    Promise.reject(new Error('the publisher was disconnected')),
  )
  closed.catch(() => {})
  for (const payload of payloads)
    await Promise.race([client.publishAsync('t', payload, { qos: 2, retain }), closed])
  await client.endAsync()
}

/** Brokers cannot order two connections of the same millisecond, and close both. */
const nextMilliseconds = (): Promise<void> => sleep(5)

/** Collects the payloads of the messages that a broker's emitter delivers. */
function collect({ aedes }: Broker, filter: string): string[] {
  const payloads: string[] = []
  const listener = ({ payload }: { payload: unknown }, done: () => void): void => {
    payloads.push(`${payload}`)
    done()
  }
  aedes.subscribe(filter, listener, () => {})
  return payloads
}

staggerTests()

test('a full queue drops and counts new messages on every broker, and disconnects no publisher', async (t) => {
  const [a, b] = await brokers(t, { queueMax: 3 })
  await createOfflineSession(a, 'away')
  await publish(a, ['1', '2', '3', '4'])
  await until(async () => (await b.queued('away')).length === 3)
  const late = await broker(t, b.cluster, { queueMax: 3 })
  await publish(late, ['5'])
  await publish(b, ['6'])
  t.deepEqual(await b.queued('away'), ['1', '2', '3'])
  t.is(a.cluster.metrics().dropped.mqttQueueFull, 1)
  t.regex(b.cluster.prometheus(), /^hearsay_dropped_total\{cause="mqtt_queue_full"\} 2$/m)

  const back = await b.login('away')
  await until(async () => (await b.queued('away')).length === 0)
  await back.endAsync()
  await publish(b, ['7'])
  t.deepEqual(await b.queued('away'), ['7'], 'acknowledged messages free their slots')
})

test('with default options, one offline client cannot fill the state', async (t) => {
  const [a] = await brokers(t, {}, { storeBytesMax: 8_000_000 })
  await createOfflineSession(a, 'away')
  await publish(a, Array(100).fill('x'.repeat(99_999)))
  t.is((await a.queued('away')).length, 40)
  t.is(a.cluster.metrics().dropped.mqttQueueFull, 60)
  t.notThrows(() => a.cluster.state.set('login', 'x'.repeat(500_000)))
})

test('a full MQTT quota drops messages and rejects sessions, but the application can still write', async (t) => {
  const [a] = await brokers(t, { quota: { entriesMax: 5 } })
  await createOfflineSession(a, 'away')
  await publish(a, ['1', '2', '3', '4', '5', '6'])
  // The session takes one entry, and the incoming QoS 2 message takes another.
  t.deepEqual(await a.queued('away'), ['1', '2', '3'])
  await a.persistence.storeRetained({ topic: 'last', payload: 'entry' })
  await publish(a, ['7'], true)
  t.true((a.cluster.metrics().dropped.mqttNotStored ?? 0) >= 4)
  const added = a.persistence.addSubscriptions({ id: 'new' }, [{ topic: 't', qos: 1 }])
  await t.throwsAsync(added, { code: 'ERR_HEARSAY_QUOTA' })
  t.notThrows(() => a.cluster.state.set('login', true))

  await a.login('away')
  await until(async () => (await a.queued('away')).length === 0)
  await t.notThrowsAsync(a.persistence.addSubscriptions({ id: 'new' }, [{ topic: 't', qos: 1 }]))
})

test('a subscription beyond subscriptionsMax is rejected', async (t) => {
  const [a, b] = await brokers(t)
  const client = (await a.login('many')).on('error', () => {})
  await client.subscribeAsync(
    Array.from({ length: 1_000 }, (_, i) => `topic/${i}`),
    { qos: 1 },
  )
  const rejected = new Promise((resolve) => a.aedes.once('clientError', (_client, error) => resolve(error)))
  t.like(
    await Promise.race([rejected, client.subscribeAsync('one/more', { qos: 1 }).catch(() => rejected)]),
    {
      code: 'ERR_HEARSAY_VALUE',
    },
  )
  await until(async () => (await b.persistence.subscriptionsByClient({ id: 'many' })).length > 0)
  t.is((await b.persistence.subscriptionsByClient({ id: 'many' })).length, 1_000)
  t.throws(() => new HearsayPersistence(a.cluster, { queueMax: 0 }), { code: 'ERR_HEARSAY_OPTION' })
})

for (const [how, later] of Object.entries({
  synchronous: (act: () => void) => act(),
  asynchronous: setImmediate,
})) {
  test(`a SUBSCRIBE over the limit is rejected in linear time, with ${how} authorization`, async (t) => {
    const [a] = await brokers(t)
    const count = 2_000
    let reads = 0
    a.aedes.authorizeSubscribe = (_client, subscription, done) => {
      const { topic } = subscription
      const get = (): string => {
        reads++
        return topic
      }
      later(() => done(null, Object.defineProperty(subscription, 'topic', { get })))
    }
    const client = (await a.login('many')).on('error', () => {})
    const rejected = new Promise((resolve) => a.aedes.once('clientError', (_client, error) => resolve(error)))
    const topics = Array.from({ length: count }, (_, i) => `topic/${i}`)
    client.subscribeAsync(topics, { qos: 1 }).catch(() => {})
    t.like(await rejected, { code: 'ERR_HEARSAY_VALUE' })
    await new Promise(setImmediate)
    t.true(reads < 20 * count, `${reads} reads`)
    t.deepEqual(await a.persistence.subscriptionsByClient({ id: 'many' }), [])
  })
}

test.serial('the topics of one SUBSCRIBE are stored in one write', async (t) => {
  const [a] = await brokers(t)
  const client = await a.login('many')
  const writes = countCalls(Object.getPrototypeOf(a.cluster.state), 'set')
  const topics = Array.from({ length: 1_000 }, (_, i) => `topic/${i}`)
  await client.subscribeAsync(topics, { qos: 1 })
  t.is(writes(), 1)
  t.is((await a.persistence.subscriptionsByClient({ id: 'many' })).length, topics.length)
})

test('subscriptions that wait for their write keep their order with other calls for the session', async (t) => {
  const [{ persistence }] = await brokers(t)
  const client = { id: 'hasty' }
  const add = (topic: string) => persistence.addSubscriptions(client, [{ topic, qos: 1 }])
  const topics = async () => (await persistence.subscriptionsByClient(client)).map(({ topic }) => topic)
  await Promise.all([add('a'), persistence.cleanSubscriptions(client), add('b')])
  await Promise.all([add('c'), persistence.removeSubscriptions(client, ['c'])])
  const [, seen] = await Promise.all([add('d'), topics()])
  t.deepEqual(seen, ['b', 'd'])
})

test('a queued packet that cannot be serialized is skipped, and its client still logs in', async (t) => {
  const [a] = await brokers(t)
  await createOfflineSession(a, 'away')
  const packet = { cmd: 'publish', topic: 'news', payload: 'invalid', qos: 2, brokerId: 'other' }
  await a.persistence.outgoingEnqueue({ clientId: 'away' }, { ...packet, brokerCounter: 1, qos: 7 })
  await a.persistence.outgoingUpdate({ id: 'away' }, { ...packet, brokerCounter: 2, messageId: 65_536 })
  await publish(a, ['valid'])
  t.deepEqual(await a.queued('away'), ['valid'])
  const client = await a.login('away')
  await t.notThrowsAsync(client.subscribeAsync('more', { qos: 1 }))
  t.true((a.cluster.metrics().malformed.mqtt ?? 0) >= 2)
})

test('a client receives no messages on a denied topic, or on a $ topic through a wildcard', async (t) => {
  const [a, b] = await brokers(t)
  for (const { aedes } of [a, b])
    aedes.authorizeSubscribe = (_client, one, done) => done(null, one.topic.startsWith('secret') ? null : one)
  const got: string[] = []
  const connect = async ({ url }: Broker): Promise<MqttClient> => {
    const client = mqtt.connect(url, { clientId: 'guest', clean: false, reconnectPeriod: 0 })
    t.teardown(() => void client.end(true))
    client.on('message', (topic, payload) => void got.push(`${topic} ${payload}`))
    await once(client as never, 'connect')
    return client
  }
  const sensor = await b.login('sensor', { clean: true })
  t.teardown(() => void sensor.end(true))
  const publishAll = async (payload: string): Promise<void> => {
    for (const topic of ['secret/salary', '$internal/audit', 'public/audit'])
      await sensor.publishAsync(topic, payload, { qos: 2 })
  }
  const isEmpty = async (): Promise<boolean> =>
    (await a.queued('guest')).length + (await b.queued('guest')).length === 0

  const guest = await connect(a)
  await t.throwsAsync(guest.subscribeAsync(['+/audit', 'secret/#'], { qos: 1 }))
  await publishAll('connected')
  await until(async () => got.length > 1 || (got.length > 0 && (await isEmpty())), { everyMs: 100 })
  t.deepEqual(got.splice(0), ['public/audit connected'])

  await guest.endAsync()
  await publishAll('away')
  await connect(b)
  await until(async () => got.length > 1 || (got.length > 0 && (await isEmpty())), { everyMs: 100 })
  t.deepEqual(got, ['public/audit away'])
})

test('a message queued directly for a client needs no subscription', async (t) => {
  const [a] = await brokers(t)
  const packet = { cmd: 'publish', topic: 'direct', payload: 'kept', qos: 1, brokerId: 'x', brokerCounter: 1 }
  await a.persistence.outgoingEnqueue({ clientId: 'guest' }, packet)
  t.like(await a.persistence.outgoingStream({ id: 'guest', subscriptions: {} }).toArray(), [packet])
})

test('the session of an offline client expires, and that of a connected client is renewed', async (t) => {
  const [a, b] = await brokers(t, { sessionMs: 4_000 })
  await (await a.login('here')).subscribeAsync('t', { qos: 1 })
  await createOfflineSession(a, 'away', 't')
  // Older releases stored sessions without a write time or TTL.
  a.cluster.namespace('mqtt').state.set('s/old', { client: 'old', subscriptions: [{ topic: 't', qos: 1 }] })
  const clients = async (): Promise<string[]> =>
    (await b.persistence.subscriptionsByTopic('t')).map(({ clientId }) => clientId)
  await until(async () => (await clients()).length === 3)
  await until(async () => (await clients()).length <= 1)
  t.deepEqual(await clients(), ['here'])
})

test('a client keeps its new will when its previous broker closes the old connection', async (t) => {
  const [a, b] = await brokers(t)
  const will = (payload: string): IClientOptions => ({
    will: { topic: 'gone', payload: Buffer.from(payload) },
  })
  for (let i = 0; i < 5; i++) {
    const old = await a.login(`moves ${i}`, will('old'))
    await nextMilliseconds()
    await Promise.all([once(old as never, 'close'), b.login(`moves ${i}`, will('new'))])
  }
  const wills = async (): Promise<string> =>
    (await a.persistence.streamWill().toArray()).map(({ payload }) => payload).join()
  await until(() => a.cluster.root() === b.cluster.root())
  await until(async () => (await wills()) === 'new,new,new,new,new')
  t.is(await wills(), 'new,new,new,new,new')

  // Delete the wills, as a previous broker does if it has not seen the new ones yet.
  const { state } = a.cluster.namespace('mqtt')
  for (const key of state.keys({ prefix: 'w/' })) state.delete(key)
  await until(async () => (await wills()) === 'new,new,new,new,new')
  t.is(await wills(), 'new,new,new,new,new')
})

test('a client that changes brokers faster than their messages keeps its newest connection', async (t) => {
  const tc = await createTestCluster(3, { profile: 'lan' })
  t.teardown(() => tc[Symbol.asyncDispose]())
  const all = await Promise.all(tc.clusters.map((cluster) => broker(t, cluster)))
  const last = all[2] as Broker
  const [announced, wills] = [collect(last, '$SYS/+/new/clients'), collect(last, 'gone')]
  tc.delay(150)
  const clients: MqttClient[] = []
  for (const [i, { login }] of all.entries()) {
    clients.push(await login('moves', { will: { topic: 'gone', payload: Buffer.from(`${i}`) } }))
    await nextMilliseconds()
  }
  await until(() => announced.length >= 3 && wills.length >= 2)
  tc.heal()
  t.deepEqual(
    all.map(({ aedes }) => aedes.connectedClients),
    [0, 0, 1],
  )
  await until(async () => `${(await last.persistence.getWill({ id: 'moves' }))?.payload}` === '2')
  t.deepEqual(wills.sort(), ['0', '1'])
  t.deepEqual(announced, ['moves', 'moves', 'moves'], 'the application hears of each connection once')
  t.true(clients[2]?.connected)
})

test('a client has one connection, and can change brokers, although a clock is an hour ahead', async (t) => {
  const [a, b] = await brokers(t)
  const announced = collect(b, '$SYS/+/new/clients')
  const announcedAtA = collect(a, '$SYS/+/new/clients')
  const connectedAt = Date.now() + 3_600_000
  new HearsayEmitter(b.cluster).emit({ topic: '$SYS/ahead/new/clients', payload: 'moves', connectedAt })
  await until(() => announced.length === 1)
  await b.login('moves')
  await b.login('other')
  await until(() => announcedAtA.length === 3)

  const late = await broker(t, a.cluster)
  const sharesEmitter = await Aedes.createBroker({
    mq: late.persistence.broker?.mq,
    persistence: new HearsayPersistence(a.cluster),
  })
  t.teardown(() => new Promise<void>((resolve) => sharesEmitter.close(resolve)))
  const brokersOf = (id: string): string[] =>
    Object.entries({ b, late }).flatMap(([name, { persistence }]) =>
      persistence.broker?.clients?.[id] ? [name] : [],
    )
  const move = async (id: string): Promise<string[]> => {
    await nextMilliseconds()
    await late.login(id)
    await until(() => brokersOf(id).length < 2)
    return brokersOf(id)
  }
  t.deepEqual(await move('other'), ['late'], 'the wrong time affects only its own client')
  t.deepEqual(await move('moves'), ['b'], 'a new broker takes its connection for the older one')
  t.deepEqual(await move('moves'), ['late'])
})

test('a malformed packet from another broker is dropped without disconnecting subscribers', async (t) => {
  const [a, b] = await brokers(t)
  const client = await b.login('display')
  await client.subscribeAsync('t', { qos: 1 })
  const next = Promise.race([once(client as never, 'message'), once(client as never, 'close')])
  const emitter = new HearsayEmitter(a.cluster)
  const inconvertible = ['brokerId', 'brokerCounter'].map((field) => ({
    [field]: { toString: 1 },
  }))
  for (const [index, odd] of [{ cmd: 'future' }, { qos: 'high' }, ...inconvertible, {}].entries())
    emitter.emit({ topic: 't', payload: `${index}`, brokerId: 'x', brokerCounter: index + 1, ...odd })
  t.is(`${(await next)[1]}`, '4')
  t.is(b.cluster.metrics().malformed.mqemitter, 4)
})

test('a retained message that is too large to store removes the outdated one', async (t) => {
  const [a] = await brokers(t)
  await publish(a, ['old', 'x'.repeat(1_100_000)], true)
  t.deepEqual(await a.persistence.createRetainedStream('t').toArray(), [])
  t.true((a.cluster.metrics().dropped.mqttNotStored ?? 0) > 0)
})

test.serial('subscriptions with many levels take little memory', (t) => {
  setFlagsFromString('--expose-gc')
  const heap = (): number => {
    runInNewContext('gc')()
    return process.memoryUsage().heapUsed
  }
  const [all, before] = [new TopicTree<{ topic: string; qos: number }>(), heap()]
  for (let i = 0; i < 1_000; i++) all.add('c', { topic: `${i >> 1}${'/'.repeat(98)}${i % 2}`, qos: 1 })
  t.true(heap() - before < 3_000_000)
  t.is(all.match(`7${'/'.repeat(98)}1`).length, 1)
})

test('TopicTree.match() agrees with a naive matcher under random adds and removes', (t) => {
  const random = seeded(1)
  const words = (from: string[]): string[] =>
    Array.from(
      { length: 1 + Math.floor(random() * 4) },
      () => from[Math.floor(random() * from.length)] as string,
    )
  const matches = ([head, ...tail]: string[], [word, ...rest]: string[]): boolean =>
    head === '#' ||
    (head === undefined || word === undefined
      ? head === word
      : (head === '+' || head === word) && matches(tail, rest))
  const [all, filters] = [new TopicTree<{ topic: string; qos: number }>(), [] as string[]]
  for (let i = 0; i < 5_000; i++) {
    const filter = [...words(['a', 'b', '', '+']), '#']
      .slice(random() < 0.1 ? 1 : 0, random() < 0.3 ? 5 : -1)
      .join('/')
    if (random() < filters.length / 30)
      all.remove('c', filters.splice(random() * filters.length, 1)[0] as string)
    else if (filters.includes(filter)) all.remove('another client', filter)
    else all.add('c', { topic: filter, qos: filters.push(filter) })
    const topic = words(['a', 'b', ''])
    const found = all.match(topic.join('/')).map(([, one]) => one.topic)
    t.deepEqual(found.sort(), filters.filter((one) => matches(one.split('/'), topic)).sort())
  }
})

test('TopicTree.select() agrees with match() under random adds and removes', (t) => {
  const random = seeded(2)
  const levels = (from: string[]): string[] =>
    Array.from(
      { length: 1 + Math.floor(random() * 4) },
      () => from[Math.floor(random() * from.length)] as string,
    )
  const [tree, topics] = [new TopicTree(), new Set<string>()]
  for (let i = 0; i < 2_000; i++) {
    const topic = topics.size > 30 * random() ? ([...topics][0] as string) : levels(['a', '$b', '']).join('/')
    if (topics.delete(topic)) tree.remove(topic, topic)
    else {
      topics.add(topic)
      tree.add(topic, { topic })
    }
    const filter = [...levels(['a', '$b', '', '+']), '#']
      .slice(random() < 0.2 ? 1 : 0, random() < 0.4 ? 5 : -1)
      .join('/')
    t.deepEqual(tree.select(filter).sort(), [...topics].filter(createTopicMatcher([filter])).sort(), filter)
  }
})

test.serial('a wildcard filter reads only the retained messages that match, on every broker', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { persistence: writer } = await broker(t, a)
  const retain = (topic: string, payload: string) => writer.storeRetained({ topic, payload })
  const topicsAt = async (persistence: HearsayPersistence, ...filters: string[]): Promise<string[]> =>
    (await persistence.createRetainedStreamCombi(filters).toArray()).map(({ topic }) => topic).sort()
  for (let id = 0; id < 1_200; id++) await retain(`device/${id}/status`, 'on')
  await tc.converged({ timeoutMs: 60_000 })
  const { persistence: reader } = await broker(t, b)
  t.is((await topicsAt(reader, '#')).length, 1_200)

  await retain('device/7/status', '')
  await retain('device/7/battery', 'low')
  const expected = ['device/7/battery', 'device/8/status']
  const filters = ['device/7/#', 'device/8/+', '+/+/battery']
  t.deepEqual(await topicsAt(writer, ...filters), expected)
  await until(async () => `${await topicsAt(reader, ...filters)}` === `${expected}`)
  const { state } = b.namespace('mqtt', { codec: values })
  const [reads, scans] = [countCalls(state, 'get'), countCalls(state, 'entries')]
  await topicsAt(reader, 'device/8/#', 'device/9/+')
  t.deepEqual([reads(), scans()], [2, 0])
})

test.serial('the sweep of wills reads one page per turn of the event loop', async (t) => {
  await using tc = await createTestCluster(1)
  const cluster = tc.clusters[0] as Cluster
  const persistence = new HearsayPersistence(cluster)
  for (let n = 0; n < 2_500; n++) {
    persistence.broker = { id: n % 500 === 0 ? 'gone' : 'live' }
    await persistence.putWill({ id: `${n}` }, { topic: 'wills', payload: `${n}` })
  }
  const reads = countCalls(cluster.namespace('mqtt', { codec: values }).state, 'get')
  const orphans: string[] = []
  const sweep = () =>
    persistence.streamWill({ live: 1 }).forEach(({ clientId }) => void orphans.push(clientId))
  t.deepEqual([await mostPerTurn(reads, sweep), reads()], [1_000, 2_500])
  t.deepEqual(orphans.sort(), ['0', '1000', '1500', '2000', '500'])
})

test('a message without brokerId is dropped only if aedes could not convert its fields', async (t) => {
  const [a, b] = await brokers(t)
  const received = collect(b, 't')
  const emitter = new HearsayEmitter(a.cluster)
  const odd: object[] = [
    { brokerCounter: { toString: 1 } },
    { qos: { toString: 1 } },
    { cmd: 'own', qos: { level: 1 } },
  ]
  for (const [index, fields] of odd.entries()) emitter.emit({ topic: 't', payload: `${index}`, ...fields })
  await until(() => received.includes('2'))
  t.deepEqual(received, ['2'])
})

/** Stores wills on these topics for a broker that has crashed, and starts a broker that looks for them. */
async function sweepWills(t: ExecutionContext, topics: string[], options: AedesOptions = {}) {
  const tc = await createTestCluster(1)
  const cluster = tc.clusters[0] as Cluster
  const crashed = new HearsayPersistence(cluster)
  crashed.broker = { id: 'crashed' }
  const mq = new HearsayEmitter(cluster)
  const persistence = new HearsayPersistence(cluster)
  const aedes = await Aedes.createBroker({ mq, persistence, heartbeatInterval: 10, ...options })
  t.teardown(async () => {
    aedes.close()
    await tc[Symbol.asyncDispose]()
  })
  const errors: unknown[] = []
  aedes.on('error' as never, (error: unknown) => errors.push(error))
  // A stall makes sweeps overlap, so a will can be published twice.
  const published = new Set<string>()
  mq.on('#', ({ topic, payload, brokerId }, done) => {
    if (payload === 'will') published.add(brokerId === aedes.id ? topic : `${topic} by ${brokerId}`)
    done()
  })
  for (const topic of topics) await crashed.putWill({ id: topic }, { topic, payload: 'will' })
  const left = async (): Promise<number> => (await crashed.streamWill().toArray()).length
  return { aedes, errors, published, left }
}

test('a will that aedes rejects is deleted without an error, and the others are published', async (t) => {
  const allowed = Array.from({ length: 20 }, (_, n) => `gone/${n}`)
  const { errors, published, left } = await sweepWills(t, ['$SYS/x', 'a/'.repeat(101), ...allowed])
  await until(async () => errors.length > 0 || (await left()) === 0)
  t.deepEqual([errors, [...published].sort()], [[], allowed.sort()])
})

test('a will for which a hook fails is deleted without an error, and a hook rewrites a will once', async (t) => {
  const topics = ['denied', 'throws', 'rejects', 'unrecorded', 'allowed']
  const { errors, published, left } = await sweepWills(t, topics, {
    authorizePublish(_, packet, done) {
      const { topic } = packet
      if (topic === 'throws') throw new TypeError('the client is null')
      if (topic === 'rejects') return Promise.reject(new TypeError('the client is null'))
      packet.topic = `tenant/${topic}`
      return done(topic === 'denied' ? new Error('denied') : null)
    },
    published: ({ topic }, _, done) => done(topic === 'tenant/unrecorded' ? new Error('not JSON') : null),
  })
  await until(async () => errors.length > 0 || (await left()) === 0)
  t.deepEqual([errors, [...published].sort()], [[], ['tenant/allowed', 'tenant/unrecorded']])
})

test('a hook can identify the client of a crashed broker by the clientId of its will', async (t) => {
  const { published, left } = await sweepWills(t, ['known', 'revoked'], {
    authorizePublish: (client, packet, done) =>
      done((client?.id ?? Reflect.get(packet, 'clientId')) === 'known' ? null : new Error('denied')),
  })
  await until(async () => (await left()) === 0)
  t.deepEqual([...published], ['known'])
})

test('a broker that closes while it authorizes a will leaves the will to the others', async (t) => {
  const answers: (() => void)[] = []
  const { aedes, errors, left } = await sweepWills(t, ['gone'], {
    authorizePublish: (_, __, done) => void answers.push(done),
  })
  await until(() => answers.length > 0)
  await new Promise<void>((resolve) => aedes.close(resolve))
  for (const answer of answers) answer()
  await nextMilliseconds()
  t.deepEqual([errors, await left()], [[], 1])
})

test('a broker that outlives its member emits no error when it looks for wills', async (t) => {
  await using tc = await createTestCluster(1)
  const cluster = tc.clusters[0] as Cluster
  const persistence = new HearsayPersistence(cluster)
  const aedes = await Aedes.createBroker({
    mq: new HearsayEmitter(cluster),
    persistence,
    heartbeatInterval: 10,
  })
  t.teardown(() => aedes.close())
  const errors: unknown[] = []
  aedes.on('error' as never, (error: unknown) => errors.push(error))
  await cluster.stop()
  // The broker looks for wills every four heartbeats.
  await sleep(200)
  t.deepEqual(errors, [])
})

test.serial(
  'a broker whose listener a minifier has renamed warns once that it cannot order takeovers',
  async (t) => {
    const warnings: string[] = []
    const onWarning = ({ message }: Error): number => warnings.push(message)
    process.on('warning', onWarning)
    t.teardown(() => process.off('warning', onWarning))
    await using tc = await createTestCluster(1)
    const connectTwice = async (mq: HearsayEmitter): Promise<number> => {
      const aedes = await Aedes.createBroker({ mq })
      const server = createServer(aedes.handle).listen(0, '127.0.0.1')
      await once(server, 'listening')
      const url = `mqtt://127.0.0.1:${(server.address() as AddressInfo).port}`
      for (const clientId of ['a', 'b']) await (await connectAsync(url, { clientId })).endAsync()
      await new Promise<void>((resolve) => aedes.close(resolve))
      server.close()
      return warnings.filter((text) => text.includes('keepNames')).length
    }
    class Minified extends HearsayEmitter {
      override on(...[topic, listener, done]: Parameters<HearsayEmitter['on']>): this {
        return super.on(topic, (message, next) => listener(message, next), done)
      }
    }
    t.is(await connectTwice(new HearsayEmitter(tc.clusters[0] as Cluster)), 0)
    t.is(await connectTwice(new Minified(tc.clusters[0] as Cluster)), 1)
  },
)
