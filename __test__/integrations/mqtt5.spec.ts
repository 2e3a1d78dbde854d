import { once } from 'node:events'
import type { ExecutionContext } from 'ava'
import type { IClientOptions } from 'mqtt'
import { type Cluster, HearsayError } from '../../ts/index.ts'
import { values } from '../../ts/integrations/common/values.ts'
import type { PersistenceOptions } from '../../ts/integrations/mqemitter.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { type Broker, type Device, mqtt5Test, startBroker } from './mqtt-brokers.ts'

const HOUR = 3_600

const session = (sessionExpiryInterval: number, more?: IClientOptions): IClientOptions => ({
  protocolVersion: 5,
  properties: { sessionExpiryInterval },
  ...more,
})
const delayedWill = (willDelayInterval: number): IClientOptions =>
  session(HOUR, { will: { topic: 'status', payload: 'gone', qos: 1, properties: { willDelayInterval } } })

async function start(t: ExecutionContext, limits?: PersistenceOptions) {
  const tc = await createSteadyCluster(2, { logger: {} })
  t.teardown(() => tc[Symbol.asyncDispose]())
  const [a, b] = await Promise.all(tc.clusters.map((cluster) => startBroker(t, cluster, {}, limits)))
  const keys = (prefix: string): string[] => [
    ...(tc.clusters[0] as Cluster).namespace('mqtt', { codec: values }).state.keys({ prefix }),
  ]
  return { tc, a: a as Broker, b: b as Broker, keys }
}

async function subscribe(broker: Broker, options: IClientOptions): Promise<Device> {
  const device = await broker.login('device', options)
  await device.subscribeAsync('news', { qos: 1 })
  return device
}

/** Closes a connection without a DISCONNECT, and waits until its broker has noticed. */
async function drop({ aedes }: Broker, device: Device): Promise<void> {
  const noticed = once(aedes, 'clientDisconnect')
  device.stream.destroy()
  await noticed
}

async function expire({ aedes }: Broker, device: Device): Promise<void> {
  await Promise.all([once(aedes, 'sessionExpired'), device.endAsync()])
}

/** Drops a broker's broadcasts, so that its connections take over none on other brokers. */
function dropAnnouncements({ aedes }: Broker): void {
  Reflect.get(aedes, 'mq').emit = (_: unknown, done: () => void) => done()
}

/** The numbers of expiry timers and of will timers in aedes. */
const timersOf = ({ aedes }: Broker): number[] =>
  ['expiringSessions', 'delayedWills'].map((name) => Reflect.get(aedes, name).size)

async function assertResumes(t: ExecutionContext, broker: Broker, expected: string[]): Promise<void> {
  const device = await broker.login('device', session(HOUR))
  t.true(device.sessionPresent)
  await broker.publish('news', 'last')
  await until(() => device.received.includes('last'))
  // aedes can send a message that arrives during a login twice, which QoS 1 allows.
  t.deepEqual([...new Set(device.received)], [...expected, 'last'])
}

process.removeAllListeners('warning')
staggerTests()

mqtt5Test(
  'an expired MQTT 5 session collects no messages, and its client starts anew on any broker',
  async (t) => {
    const { tc, a, b } = await start(t)
    const device = await subscribe(a, session(1))
    await a.persistence.outgoingEnqueue({ clientId: 'device' }, { topic: 'news', payload: 'old', qos: 1 })
    await expire(a, device)
    await tc.converged()
    await b.publish('news', 'late')
    t.deepEqual(await b.queued('device'), ['old'])

    const back = await subscribe(b, session(HOUR))
    t.deepEqual([back.sessionPresent, back.received], [false, []])
    await drop(b, back)
    await tc.converged()
    await a.publish('news', 'new')
    await assertResumes(t, a, ['new'])
  },
)

mqtt5Test('a session ends with a connection whose expiry interval is 0', async (t) => {
  const { tc, a, b } = await start(t)
  await drop(a, await subscribe(a, session(HOUR)))
  await tc.converged()
  const last = await b.login('device', session(0))
  t.true(last.sessionPresent)
  await drop(b, last)
  await tc.converged()
  t.false((await a.login('device', session(HOUR))).sessionPresent)
})

for (const [name, limits] of Object.entries({ keepMs: { keepMs: 100 }, sessionMs: { sessionMs: 12_000 } }))
  mqtt5Test(`an expired session is deleted without its client, with a short ${name}`, async (t) => {
    const { a, b, keys } = await start(t, limits)
    await expire(a, await subscribe(a, session(1)))
    await until(async () => (await b.persistence.countOffline()).clientsCount === 0)
    await until(() => keys('x/').length === 0)
    t.false((await b.login('device', session(HOUR))).sessionPresent)
  })

mqtt5Test('an MQTT 5 session that has moved survives the expiry timer of a partitioned broker', async (t) => {
  const { tc, a, b } = await start(t)
  const first = await subscribe(a, session(1))
  await tc.converged()
  tc.isolate(0)
  await drop(b, await b.login('device', session(HOUR)))
  await b.publish('news', 'during')
  await expire(a, first)
  tc.heal()
  await tc.converged()
  await assertResumes(t, b, ['during'])
})

mqtt5Test('a connected client keeps its session if an unseen connection expires', async (t) => {
  const { tc, a, b } = await start(t)
  const connected = await subscribe(b, { protocolVersion: 4 })
  await tc.converged()
  tc.isolate(0)
  dropAnnouncements(a)
  await expire(a, await a.login('device', session(1)))
  tc.heal()
  await tc.converged()
  await until(async () => {
    await b.persistence.outgoingEnqueue({ clientId: 'device' }, { topic: 'news', payload: 'queued', qos: 1 })
    return (await b.queued('device')).length > 0
  })
  await drop(b, connected)
  await assertResumes(t, b, ['queued'])
})

mqtt5Test('a client that moves cancels the expiry and the delayed will on its previous broker', async (t) => {
  const { a, b } = await start(t)
  await drop(a, await subscribe(a, delayedWill(HOUR)))
  t.deepEqual(timersOf(a), [1, 1])
  await b.login('device', delayedWill(HOUR))
  await until(() => `${timersOf(a)}` === '0,0')
  await until(async () => (await a.persistence.getWill({ id: 'device' }))?.brokerId === b.aedes.id)
})

mqtt5Test('a connection that closes after its client has moved starts no timers', async (t) => {
  const { tc, a, b } = await start(t)
  const first = await subscribe(a, delayedWill(HOUR))
  await tc.converged()
  dropAnnouncements(b)
  await b.login('device', delayedWill(HOUR))
  await tc.converged()
  await drop(a, first)
  await t.notThrowsAsync(until(() => `${timersOf(a)}` === '0,0'))
})

mqtt5Test('the delayed will of a client that has moved and stays away is published', async (t) => {
  const { tc, a, b } = await start(t)
  const watcher = await a.login('watcher', session(0))
  await watcher.subscribeAsync('status')
  await drop(a, await a.login('device', delayedWill(HOUR)))
  await tc.converged()
  await drop(b, await b.login('device', delayedWill(1)))
  await until(() => watcher.received.length > 0)
  await until(async () => (await a.persistence.getWill({ id: 'device' })) === undefined)
  t.deepEqual(watcher.received, ['gone'])
})

mqtt5Test(
  'a client that returns with MQTT 3.1.1 cancels the expiry, and its later logins write nothing',
  async (t) => {
    const { tc, a, b } = await start(t)
    await drop(a, await subscribe(a, session(HOUR)))
    await tc.converged()
    await drop(b, await b.login('device', { protocolVersion: 4 }))
    await until(() => `${timersOf(a)}` === '0,0')
    const rootOf = (): string => `${tc.clusters[1]?.root()}`
    const before = rootOf()
    await drop(b, await b.login('device', { protocolVersion: 4 }))
    await drop(b, await b.login('visitor', session(0)))
    t.is(rootOf(), before)
  },
)

mqtt5Test('a full store does not let an earlier connection expire a session', async (t) => {
  const { tc, a, b, keys } = await start(t)
  const first = await subscribe(a, session(1))
  await tc.converged()
  tc.isolate(0)
  const { state } = (tc.clusters[1] as Cluster).namespace('mqtt', { codec: values })
  state.set = () => {
    throw new HearsayError('ERR_HEARSAY_STORE_FULL', 'full')
  }
  await drop(b, await b.login('device', session(HOUR)))
  Reflect.deleteProperty(state, 'set')
  await expire(a, first)
  tc.heal()
  await tc.converged()
  t.deepEqual([keys('c/').length, keys('x/').length], [0, 1])
  await assertResumes(t, b, [])
})

mqtt5Test(
  'a session keeps the options of its subscriptions, and a queued message its properties',
  async (t) => {
    const { tc, a, b } = await start(t)
    const first = await subscribe(a, session(HOUR))
    await first.subscribeAsync('news', { qos: 1, nl: true, properties: { subscriptionIdentifier: 7 } })
    await drop(a, first)
    const properties = { correlationData: Buffer.from([0, 255]), userProperties: { tag: ['x', 'y'] } }
    const publisher = await a.login('publisher', session(0))
    await publisher.publishAsync('news', 'queued', { qos: 2, properties })
    await tc.converged()
    t.like(await b.persistence.subscriptionsByClient({ id: 'device' }), [
      { nl: true, subscriptionIdentifier: 7 },
    ])
    const back = await b.login('device', session(HOUR))
    await until(() => back.packets.length > 0)
    t.like(back.packets, [{ properties }])
  },
)

mqtt5Test('the will of a crashed broker is published without its delay property', async (t) => {
  const { tc, a } = await start(t)
  await a.login('device', delayedWill(1))
  await tc.converged()
  const survivor = await startBroker(t, tc.clusters[1] as Cluster)
  const watcher = await survivor.login('watcher', session(0))
  await watcher.subscribeAsync('status')
  await tc.kill(0)
  // aedes makes this call every four minutes. It has had no heartbeat from the crashed broker.
  await survivor.persistence.streamWill(Reflect.get(survivor.aedes, 'brokers')).toArray()
  await until(() => watcher.packets.length > 0)
  t.deepEqual([watcher.received, watcher.packets[0]?.properties], [['gone'], undefined])
})
