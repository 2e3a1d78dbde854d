import { once } from 'node:events'
import { cp, mkdtemp, rm } from 'node:fs/promises'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Aedes } from 'aedes'
import test, { type ExecutionContext } from 'ava'
import { connect, connectAsync, type IClientOptions, type MqttClient } from 'mqtt'
import type { Cluster } from '../../ts/index.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { HearsayPersistence } from '../../ts/integrations/mqtt/persistence.ts'
import { TopicTree } from '../../ts/integrations/mqtt/topic-tree.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { mqtt5Test, startBroker } from './mqtt-brokers.ts'

/** Starts a broker, and returns its port and persistence. */
async function broker(t: ExecutionContext, cluster: Cluster): Promise<[number, HearsayPersistence]> {
  const persistence = new HearsayPersistence(cluster)
  const aedes = await Aedes.createBroker({ mq: new HearsayEmitter(cluster), persistence })
  aedes.on('clientError', (_client, error) => t.fail(error.message))
  const server = createServer(aedes.handle).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(async () => {
    await new Promise<void>((resolve) => aedes.close(resolve))
    await persistence.destroy()
    server.close()
  })
  return [(server.address() as AddressInfo).port, persistence]
}

const login = (port: number, clientId: string): Promise<MqttClient> =>
  connectAsync(`mqtt://127.0.0.1:${port}`, { clientId, clean: false, reconnectPeriod: 0 })

process.removeAllListeners('warning')
staggerTests()

test('a client with a session receives messages from other brokers, and its missed messages at any broker', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[first, near], [second]] = await Promise.all([broker(t, a), broker(t, b)])
  const sensor = await login(first, 'sensor')
  const received: number[] = []
  const listen = (display: MqttClient): void => {
    display.on('message', (_topic, payload) => received.push(Number(payload)))
  }
  const display = await login(second, 'display')
  listen(display)
  await display.subscribeAsync('rooms/+', { qos: 1 })
  await until(async () => (await near.subscriptionsByTopic('rooms/1')).length > 0)

  const publishRange = async (from: number, to: number): Promise<void> => {
    for (let n = from; n < to; n++) await sensor.publishAsync('rooms/1', `${n}`, { qos: 1 })
  }
  await publishRange(0, 50)
  await until(() => received.length >= 50)
  await display.endAsync()
  t.deepEqual(received, [...Array(50).keys()])
  // Acknowledged messages leave the queue.
  await until(async () => (await near.outgoingStream({ id: 'display' }).toArray()).length === 0)
  await publishRange(50, 60)
  await sensor.publishAsync('rooms/2', '60', { qos: 2, retain: true })

  const back = connect(`mqtt://127.0.0.1:${first}`, { clientId: 'display', clean: false, reconnectPeriod: 0 })
  listen(back)
  await until(() => received.length >= 61)
  t.deepEqual(received, [...Array(61).keys()])

  const retained = once(sensor as never, 'message')
  await sensor.subscribeAsync('rooms/#')
  t.is(String((await retained)[1]), '60')
  await Promise.all([back.endAsync(), sensor.endAsync()])
})

test('a QoS 2 message is replicated to another member before its publisher is acknowledged', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [near, far] = tc.clusters.map((cluster) => new HearsayPersistence(cluster))
  const emitter = new HearsayEmitter(tc.clusters[0] as Cluster)
  for (let n = 1; n <= 50; n++) {
    const packet = { topic: 'rooms/1', payload: `${n}`, qos: 2, brokerId: 'b', brokerCounter: n }
    await near?.outgoingEnqueueCombi([{ clientId: 'display' }, { clientId: 'phone' }], packet)
    await new Promise((done) => emitter.emit(packet, done))
    for (const id of ['display', 'phone']) t.is((await far?.outgoingStream({ id }).toArray())?.length, n)
  }
})

test('no message is lost when publishers mix QoS levels and retained messages', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[first], [second, there]] = await Promise.all([broker(t, a), broker(t, b)])
  const displays = [await login(first, 'near'), await login(second, 'far')]
  const received = displays.map((display) => {
    const numbers: number[] = []
    display.on('message', (_topic, payload) => numbers.push(Number(payload)))
    return numbers
  })
  for (const display of displays) await display.subscribeAsync('rooms/+', { qos: 2 })
  await until(async () => (await there.subscriptionsByTopic('rooms/1')).length >= 2)

  const sensors = [await login(first, 'one'), await login(first, 'two')]
  const count = 300
  const published = Array.from({ length: count }, (_, n) =>
    sensors[n % 2]?.publishAsync('rooms/1', `${n}`, { qos: (n % 3) as 0 | 1 | 2, retain: n % 7 === 0 }),
  )
  await Promise.all(published)
  await until(() => received.every(({ length }) => length >= count))
  const all = [...Array(count).keys()]
  for (const numbers of received)
    t.deepEqual(
      numbers.sort((a, b) => a - b),
      all,
    )
  await Promise.all([...displays, ...sensors].map((client) => client.endAsync()))
})

test('a connected client receives a queued message that the emitter never delivered', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[, near], [port, far]] = await Promise.all([broker(t, a), broker(t, b)])
  const display = await login(port, 'display')
  const received: string[] = []
  display.on('message', (_topic, payload) => received.push(String(payload)))
  await display.subscribeAsync('rooms/+', { qos: 2 })
  for (const qos of [1, 2]) {
    const packet = {
      topic: 'rooms/1',
      payload: Buffer.from(`QoS ${qos}`),
      qos,
      brokerId: 'b',
      brokerCounter: qos,
    }
    await near.outgoingEnqueueCombi([{ clientId: 'display' }], packet)
  }
  await until(() => received.length >= 2)
  t.deepEqual(received.sort(), ['QoS 1', 'QoS 2'])
  await until(async () => (await far.outgoingStream({ id: 'display' }).toArray()).length === 0)
  t.is(received.length, 2)
  await display.endAsync()
})

test('subscription changes and retained messages are visible at other brokers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[, near], [, far]] = await Promise.all([broker(t, a), broker(t, b)])
  for (let n = 0; n < 100; n++) {
    const client = { id: `display ${n}` }
    const wanted = [0, 1].map((qos) => ({ topic: `rooms/${qos}`, qos }))
    await Promise.all(wanted.map(() => near.addSubscriptions(client, wanted)))
    t.deepEqual(await far.subscriptionsByClient(client), wanted)
    await near.removeSubscriptions(client, ['rooms/0'])
    t.deepEqual(await far.subscriptionsByClient(client), wanted.slice(1))
    await far.cleanSubscriptions(client)
    t.deepEqual(await near.subscriptionsByClient(client), [])
  }

  // These retained messages have no state entries, as if replication were slow.
  const emitter = new HearsayEmitter(a)
  const retained = async (): Promise<string[]> =>
    (await far.createRetainedStream('doors/+').toArray()).map(({ payload }) => String(payload))
  const retain = (topic: string, payload: string, brokerCounter: number): void =>
    emitter.emit({ topic, payload: Buffer.from(payload), retain: true, brokerId: 'x', brokerCounter })
  retain('doors/1', 'open', 1)
  await until(async () => (await retained()).length > 0)
  t.deepEqual(await retained(), ['open'])
  retain('doors/1', '', 2)
  retain('doors/2', 'marker', 3)
  await until(async () => (await retained()).includes('marker'))
  t.deepEqual(await retained(), ['marker'], 'an empty payload deletes the retained message')
})

for (const [name, payload, expected] of [
  ['an empty payload clears', '', []],
  ['a payload that is too large to store clears', 'x'.repeat(2_000), []],
  ['a new payload replaces', 'close', ['close']],
] as const)
  test(`${name} a retained message that has not replicated yet`, async (t) => {
    await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 1_000 } })
    const brokers = tc.clusters.map((cluster) => new HearsayPersistence(cluster))
    const [near, far] = brokers as [HearsayPersistence, HearsayPersistence]
    const retained = async (one: HearsayPersistence): Promise<string[]> =>
      (await one.createRetainedStream('door').toArray()).map((packet) => `${packet.payload}`)
    tc.isolate(0)
    await near.storeRetained({ topic: 'door', payload: 'open' })
    // Writes of the same millisecond have no order.
    await sleep(5)
    t.deepEqual(await retained(far), [])
    await far.storeRetained({ topic: 'door', payload })
    tc.heal()
    await tc.converged()
    t.deepEqual(await Promise.all(brokers.map(retained)), [expected, expected])

    await near.storeRetained({ topic: 'door', payload: 'again' })
    await tc.converged()
    t.deepEqual(await retained(far), ['again'], 'a later message is kept')
  })

test('a repeated SUBSCRIBE writes its session only if it changes a subscription', async (t) => {
  await using tc = await createSteadyCluster(1)
  const cluster = tc.clusters[0] as Cluster
  const { login, persistence } = await startBroker(t, cluster)
  const isWritten = async (qos: 1 | 2): Promise<boolean> => {
    const before = `${cluster.root()}`
    const client = await login('device')
    await client.subscribeAsync(['a', 'b'], { qos })
    await client.subscribeAsync('a', { qos })
    await client.endAsync()
    return `${cluster.root()}` !== before
  }
  t.deepEqual([await isWritten(1), await isWritten(1), await isWritten(2)], [true, false, true])
  t.like(await persistence.subscriptionsByClient({ id: 'device' }), [{ qos: 2 }, { qos: 2 }])
})

/** Opens what `write-mqtt-fixture.ts` wrote with hearsay 0.3.0 and aedes 1.3, and resumes one of its sessions. */
async function assertOpensFixture(t: ExecutionContext, id: string, options: IClientOptions): Promise<void> {
  const path = await mkdtemp(join(tmpdir(), 'hearsay-mqtt-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  await cp(new URL('../state/fixtures/647b9b280-mqtt', import.meta.url), path, { recursive: true })
  await using cluster = await startSteadyMember({
    name: 'a',
    cluster: 'fixture',
    storage: { path },
    logger: {},
  })
  const { login, publish, queued, persistence } = await startBroker(t, cluster)
  await publish('rooms/5', 'after the upgrade')
  t.like(await queued(id), { 0: 'größe', 2: 'retained', 3: 'after the upgrade' })
  const display = await login(id, options)
  t.true(display.sessionPresent)
  await until(async () => (await queued(id)).length === 0)
  await publish('clock', 'noon', { qos: 0 })
  await until(() => display.received.includes('noon'))
  t.deepEqual(
    // The client emits a QoS 2 message only at its release, so later ones overtake it.
    display.packets.map(({ topic, payload, qos }) => [topic, payload, qos]).sort(),
    [
      ['clock', Buffer.from('noon'), 0],
      ['rooms/1', Buffer.from('größe'), 1],
      ['rooms/2', Buffer.from([0, 255, 7]), 2],
      ['rooms/3', Buffer.from('retained'), 2],
      ['rooms/5', Buffer.from('after the upgrade'), 1],
    ],
  )
  t.like(await persistence.createRetainedStream('rooms/#').toArray(), [{ payload: Buffer.from('retained') }])
  t.like(await persistence.streamWill().toArray(), [{ clientId: 'sensor', payload: Buffer.from('offline') }])
  const release = { topic: '', payload: '', messageId: 9 }
  t.like(await persistence.incomingGetPacket({ id: 'sensor' }, release), { payload: 'unreleased' })
}

test('the MQTT data that 0.3.0 stored opens whole', (t) => assertOpensFixture(t, 'old', {}))

mqtt5Test('an MQTT 5 client resumes a session that 0.3.0 stored', (t) =>
  assertOpensFixture(t, 'new', { protocolVersion: 5, properties: { sessionExpiryInterval: 600 } }),
)

test('TopicTree matches MQTT wildcards, and is empty after all removals', (t) => {
  const all = new TopicTree<{ topic: string; qos: number }>()
  const topics = ['a/b', 'a/+', 'a/#', '#', '+/b', 'a', 'a/b/c', '+']
  for (const topic of topics) all.add('c', { topic, qos: 1 })
  const matched = (topic: string): string[] => all.match(topic).map(([, one]) => one.topic)
  t.deepEqual(matched('a/b').sort(), ['#', '+/b', 'a/#', 'a/+', 'a/b'])
  t.deepEqual(matched('a').sort(), ['#', '+', 'a', 'a/#'])
  t.deepEqual(matched('x/y/z'), ['#'])
  for (const topic of topics) all.remove('c', topic)
  all.remove('c', 'unknown/topic')
  t.deepEqual(all, new TopicTree<{ topic: string; qos: number }>())
})
