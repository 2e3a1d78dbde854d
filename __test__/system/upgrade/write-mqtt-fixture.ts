// `node __test__/system/upgrade/write-mqtt-fixture.ts PACKAGE OUTPUT`: lets the release in the directory PACKAGE, with the aedes that is
// installed there, write the storage directory of one broker. `__test__/integrations/mqtt-persistence.spec.ts` opens it.

import { once } from 'node:events'
import { createRequire } from 'node:module'
import { type AddressInfo, createServer } from 'node:net'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { connectAsync, type IClientOptions, type MqttClient } from 'mqtt'

const [directory, path] = process.argv.slice(2)
if (directory === undefined || path === undefined)
  throw new Error('usage: write-mqtt-fixture.ts PACKAGE OUTPUT')

const FIFTY_YEARS_MS = 50 * 365 * 86_400_000

const load = (file: string) => import(pathToFileURL(resolve(directory, 'dist', file)).href)
const { Cluster } = await load('index.js')
const { HearsayEmitter, HearsayPersistence } = await load('integrations/mqemitter.js')
const { Aedes } = createRequire(resolve(directory, 'package.json'))('aedes')

const cluster = await Cluster.start({ name: 'a', cluster: 'fixture', storage: { path } })
const persistence = new HearsayPersistence(cluster, { keepMs: FIFTY_YEARS_MS, sessionMs: FIFTY_YEARS_MS })
const broker = await Aedes.createBroker({ mq: new HearsayEmitter(cluster), persistence })
const server = createServer(broker.handle).listen(0, '127.0.0.1')
await once(server, 'listening')
const url = `mqtt://127.0.0.1:${(server.address() as AddressInfo).port}`
const login = (clientId: string, options?: IClientOptions): Promise<MqttClient> =>
  connectAsync(url, { clientId, clean: false, reconnectPeriod: 0, ...options })

for (const id of ['old', 'new']) {
  const display = await login(id)
  await display.subscribeAsync({ 'rooms/+': { qos: 2 }, clock: { qos: 0 } })
  await display.endAsync()
}
const sensor = await login('sensor', { will: { topic: 'status', payload: 'offline' } })
await sensor.publishAsync('rooms/1', 'größe', { qos: 1 })
await sensor.publishAsync('rooms/2', Buffer.from([0, 255, 7]), { qos: 2 })
await sensor.publishAsync('rooms/3', 'retained', { qos: 2, retain: true })
await persistence.incomingStorePacket(
  { id: 'sensor' },
  { topic: 'rooms/4', payload: 'unreleased', qos: 2, messageId: 9 },
)
// The sensor is still connected, so its will stays.
await cluster.leave()
process.exit()
