import {
  connect,
  type IClientOptions,
  type IClientPublishOptions,
  type IPublishPacket,
  type MqttClient,
} from 'mqtt'
import { until } from '../../support/until.ts'
import type { Broker, Brokers } from './brokers.ts'

export type Connection = MqttClient & { sessionPresent: boolean }

/** An MQTT 5 client over all its connections. Its ID is also its topic, so that scenarios can share brokers. */
export class Device implements Disposable {
  readonly id: string
  readonly packets: IPublishPacket[] = []
  readonly #brokers: Brokers
  readonly #connections: MqttClient[] = []

  constructor(brokers: Brokers, id: string) {
    this.id = id
    this.#brokers = brokers
  }

  /** The payloads that have arrived, sorted and without the duplicates that QoS 1 allows. */
  get received(): string[] {
    return [...new Set(this.packets.map(({ payload }) => `${payload}`))].sort()
  }

  /** Connects with a session expiry interval and, optionally, a will with a delay. Both are in seconds. */
  async login(broker: Broker, expiry: number, willDelay?: number): Promise<Connection> {
    const options: IClientOptions = {
      clientId: this.id,
      clean: false,
      properties: { sessionExpiryInterval: expiry },
    }
    if (willDelay !== undefined)
      options.will = { topic: this.id, payload: 'will', qos: 1, properties: { willDelayInterval: willDelay } }
    return this.#connect(broker, options)
  }

  async subscribe(broker: Broker, expiry: number): Promise<Connection> {
    const connection = await this.login(broker, expiry)
    // The Redis persistence restores a missing identifier as null, and aedes then closes the connection.
    await connection.subscribeAsync(this.id, { qos: 1, properties: { subscriptionIdentifier: 1 } })
    await this.#brokers.settle()
    return connection
  }

  /** Receives the device's wills in `packets`, through another client. */
  async watchWills(broker: Broker): Promise<void> {
    await (await this.#connect(broker, {})).subscribeAsync(this.id, { qos: 1 })
  }

  /** Closes a connection without a DISCONNECT, and waits until its broker has noticed. */
  async drop(broker: Broker, connection: Connection): Promise<void> {
    connection.stream.destroy()
    await until(async () => !(await broker.call('isConnected', this.id)), { everyMs: 50 })
  }

  /** Publishes to the device through another client, and waits until the message is queued. */
  async send(broker: Broker, payload: string, options?: IClientPublishOptions): Promise<void> {
    // With QoS 1, aedes acknowledges a message before it has queued it.
    await (await this.#connect(broker, {})).publishAsync(this.id, payload, { qos: 2, ...options })
    await this.#brokers.settle()
  }

  #connect({ port }: Broker, options: IClientOptions): Promise<Connection> {
    const client = connect({ host: '127.0.0.1', port, protocolVersion: 5, reconnectPeriod: 0, ...options })
    this.#connections.push(client)
    client.on('message', (_topic, _payload, packet) => this.packets.push(packet))
    return new Promise((resolve, reject) => {
      client.on('connect', ({ sessionPresent }) => resolve(Object.assign(client, { sessionPresent })))
      client.on('error', reject).on('close', () => reject(new Error('the broker closed the connection')))
    })
  }

  [Symbol.dispose](): void {
    for (const connection of this.#connections) connection.end(true)
  }
}
