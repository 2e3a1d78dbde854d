import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { values } from '../../ts/integrations/common/values.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayEmitter, HearsayPersistence } from '../../ts/integrations/mqemitter.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { until } from '../support/until.ts'

/** With this limit, the writes of `fill` take over two minutes to replicate. Messages are not limited. */
const SLOW = { bandwidth: { bytesPerSecondMax: 20_000 }, logger: {} }

function fill(cluster: Cluster): void {
  for (let i = 0; i < 3_000; i++) cluster.state.set(`product/${i}`, randomBytes(750).toString('base64'))
}

function sessionsOn(cluster: Cluster) {
  const store = new HearsaySessions(cluster, { timeoutMs: 60_000 })
  return {
    login: (id: string) => promisify<string, object, void>(store.set.bind(store))(id, { cookie: {} }),
    logout: (id: string) => promisify(store.destroy).call(store, id),
    has: async (id: string) => (await promisify(store.get).call(store, id)) !== null,
    replicated: (prefix: string) =>
      cluster.namespace('express-session', { codec: 'json' }).state.keys({ prefix }).length,
  }
}

const IDS = Array.from({ length: 20 }, (_, i) => `${i}`)

test('confirmed logins and logouts stay visible while replication lags, and after their server crashes', async (t) => {
  t.timeout(200_000)
  await using tc = await createPatientCluster(2, SLOW)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [writer, reader] = [sessionsOn(a), sessionsOn(b)]
  for (const id of IDS) await writer.login(`old${id}`)
  await until(() => reader.replicated('+old') === IDS.length)
  fill(a)
  await Promise.all(IDS.flatMap((id) => [writer.login(`new${id}`), writer.logout(`old${id}`)]))
  await tc.kill(0)
  const checkVisible = async () => {
    for (const id of IDS)
      t.deepEqual([await reader.has(`new${id}`), await reader.has(`old${id}`)], [true, false])
  }
  await sleep(12_000)
  t.true(reader.replicated('+old') > 0 && reader.replicated('+new') < IDS.length, 'replication lags')
  await checkVisible()
  // The survivor records the logouts, so that they also hold on servers that start later.
  await until(() => reader.replicated('+old') === 0, { everyMs: 500 })
  await checkVisible()
})

test('a logout that has not replicated survives an overflow of the cached changes', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const reader = sessionsOn(b)
  await reader.login('old')
  // Send the changes without writing them, as if the writes were delayed.
  const notify = (change: object) =>
    a.namespace('express-session', { codec: 'json' }).request('m1', 'written', change, { timeoutMs: 60_000 })
  await notify({ gone: ['old'] })
  for (const sid of IDS)
    await notify({ sid, at: 1, version: '0', ttlMs: 600_000, data: { text: 'x'.repeat(900_000) } })
  t.false(await reader.has('old'))
  t.is(b.metrics().fallbacks.sessions, 3, 'the evicted logins are counted')
})

test.serial(
  'a server that is still receiving the sessions reports an error instead of a missing session',
  async (t) => {
    await using tc = await createPatientCluster(1, { logger: {} })
    await sessionsOn(tc.clusters[0] as Cluster).login('id')
    tc.delay(2_000)
    const joining = await tc.add({ joinTimeoutMs: 10 })
    await joining.waitFor({ members: 2 })
    // Shorten the 30 s for which a call waits, so that the transfer outlasts them.
    const ready = joining.ready.bind(joining)
    joining.ready = () => ready({ timeoutMs: 1 })
    const sessions = sessionsOn(joining)
    for (let call = 0; call < 2; call++)
      await t.throwsAsync(sessions.has('id'), { code: 'ERR_HEARSAY_TIMEOUT', message: /still receiving/ })
    joining.ready = ready
    tc.heal()
    t.true(await sessions.has('id'))
  },
)

test('a server whose store is too small for the state serves what it has, and counts that', async (t) => {
  await using tc = await createPatientCluster(1, { logger: {} })
  fill(tc.clusters[0] as Cluster)
  const joining = await tc.add({ limits: { entriesMax: 1_000 } })
  for (const id of IDS) t.false(await sessionsOn(joining).has(id))
  t.is(joining.metrics().fallbacks.initialSync, IDS.length)
})

async function brokerOn(t: ExecutionContext, cluster: Cluster) {
  const [mq, persistence] = [new HearsayEmitter(cluster), new HearsayPersistence(cluster)]
  await persistence.setup({ id: cluster.self.name, mq } as never)
  t.teardown(() => persistence.destroy())
  const retained = async () =>
    (await persistence.createRetainedStream('#').toArray()).map(({ topic }) => topic).sort()
  return { mq, persistence, retained }
}

test('a retained MQTT message stays visible while replication lags, unless its broker did not store it', async (t) => {
  await using tc = await createPatientCluster(2, SLOW)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [writer, reader] = [await brokerOn(t, a), await brokerOn(t, b)]
  fill(a)
  for (const [brokerCounter, topic] of ['unstored', ...IDS].entries()) {
    const packet = {
      cmd: 'publish',
      topic,
      payload: Buffer.from('on'),
      qos: 0,
      retain: true,
      brokerId: 'm0',
      brokerCounter,
    } as const
    if (topic !== 'unstored') await writer.persistence.storeRetained(packet)
    writer.mq.emit(packet)
  }
  await sleep(12_000)
  await until(async () => !(await reader.retained()).includes('unstored'))
  t.deepEqual(await reader.retained(), IDS.toSorted())
  t.true(b.namespace('mqtt', { codec: values }).state.keys().length < IDS.length, 'replication lags')
})

test('a retained MQTT message stays visible for 10 s if its sender cannot confirm it', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const reader = await brokerOn(t, b)
  const sentAt = performance.now()
  // An emitter alone answers no requests about retained messages, like a broker of the previous release.
  const packet = { cmd: 'publish', topic: 'lamp', payload: Buffer.from('on'), qos: 0, retain: true }
  new HearsayEmitter(a).emit({ ...packet, brokerId: 'm0', brokerCounter: 1 })
  await until(async () => (await reader.retained()).length === 1)
  await until(async () => (await reader.retained()).length === 0, { everyMs: 100 })
  t.true(performance.now() - sentAt >= 10_000)
})
