import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { Aedes, type AedesOptions } from 'aedes'
import ava, { type ExecutionContext } from 'ava'
import { connect, type IClientOptions, type IPublishPacket, type MqttClient } from 'mqtt'
import type { ClusterSource } from '../../ts/any-cluster.ts'
import {
  HearsayEmitter,
  HearsayPersistence,
  type PersistenceOptions,
} from '../../ts/integrations/mqemitter.ts'

/** Declares a test that needs aedes 2. It goes by the version, so that a renamed method skips nothing. */
export const mqtt5Test = Number.parseInt(Reflect.get(new Aedes(), 'version'), 10) >= 2 ? ava : ava.skip

export type Device = MqttClient & { packets: IPublishPacket[]; received: string[]; sessionPresent: boolean }

export interface Broker {
  aedes: Aedes
  persistence: HearsayPersistence
  /** Rejects if the broker closes the connection first. */
  login(clientId: string, options?: IClientOptions): Promise<Device>
  publish(topic: string, payload: string, more?: object): Promise<void>
  queued(id: string): Promise<string[]>
}

/** Starts a broker that closes with the test. An `error` event of aedes fails the test. */
export async function startBroker(
  t: ExecutionContext,
  cluster: ClusterSource,
  options: AedesOptions = {},
  limits: PersistenceOptions = {},
): Promise<Broker> {
  const persistence = new HearsayPersistence(cluster, limits)
  const mq = options.mq ?? new HearsayEmitter(cluster)
  const aedes = await Aedes.createBroker({ persistence, ...options, mq })
  aedes.on('error' as never, (error: unknown) => t.fail(`${error}`))
  const server = createServer({ noDelay: true }, aedes.handle).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(async () => {
    await new Promise<void>((resolve) => aedes.close(resolve))
    await persistence.destroy()
    server.close()
  })
  const url = `mqtt://127.0.0.1:${(server.address() as AddressInfo).port}`
  return {
    aedes,
    persistence,
    login: (clientId, more) =>
      new Promise((resolve, reject) => {
        const client = connect(url, { clientId, clean: false, reconnectPeriod: 0, ...more })
        const received: string[] = []
        const packets: IPublishPacket[] = []
        client.on('message', (_, payload, packet) => {
          received.push(`${payload}`)
          packets.push(packet)
        })
        client.on('connect', ({ sessionPresent }) =>
          resolve(Object.assign(client, { packets, received, sessionPresent })),
        )
        client.on('error', reject).on('close', () => reject(new Error('the broker closed the connection')))
      }),
    publish: (topic, payload, more) =>
      new Promise((resolve, reject) => {
        const packet = { topic, payload: Buffer.from(payload), qos: 1, ...more }
        aedes.publish(packet as never, (error) => (error ? reject(error) : resolve()))
      }),
    queued: async (id) =>
      (await persistence.outgoingStream({ id }).toArray()).map(({ payload }) => `${payload}`),
  }
}
