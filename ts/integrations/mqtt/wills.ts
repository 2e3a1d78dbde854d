import { warnOnce } from '../../common/check.ts'
import { attempt, codeOf } from '../../common/errors.ts'
import { keyPages } from '../common/pages.ts'
import { type Broker, copyForStorage, hash, isPacket, type Packet } from './packets.ts'
import type { PacketStore } from './store.ts'

/** Prefix of the state keys. It is followed by the hash of a client ID. */
const WILL_PREFIX = 'w/'
/** Maximum number of wills that are published concurrently, as in aedes. */
const PUBLISH_BATCH = 16
const DROPPED_WARNING =
  'the will of an MQTT client whose broker has crashed was deleted, because authorizePublish or publish failed ' +
  'for it. For such a will, aedes hooks get null as the client, unless it has reconnected. Identify it ' +
  'with client?.id ?? packet.clientId.'

/** Calls a function of the broker, which can be an application's hook. Rejects however that function fails. */
function call(start: (done: (error?: Error | null) => void) => unknown): Promise<void> {
  return new Promise((resolve, reject) => {
    Promise.resolve(start((error) => (error ? reject(error) : resolve()))).catch(reject)
  })
}

/** The will messages of all MQTT clients. */
export class Wills {
  readonly #store: PacketStore
  /** The will messages of locally connected clients, by state key. */
  readonly #local = new Map<string, Packet>()

  constructor(store: PacketStore) {
    this.#store = store
  }

  /**
   * Writes a connected client's will message again if it is deleted. The client's previous broker deletes the
   * will when it closes the old connection, and may delete the new will by accident.
   */
  watch(): void {
    this.#store.watch(WILL_PREFIX, isPacket, (key, will) => {
      const own = this.#local.get(key)
      if (will !== undefined || own === undefined) return
      const isConnected = this.#store.broker?.clients?.[own.clientId ?? ''] !== undefined
      if (isConnected && !this.#store.state.has(key)) this.#store.write(key, own)
    })
  }

  set(id: string, packet: Packet): void {
    Object.assign(packet, { brokerId: this.#store.broker?.id ?? '', clientId: id })
    const [key, will] = [WILL_PREFIX + hash(id), copyForStorage(packet)]
    if (this.#store.write(key, will)) this.#local.set(key, will)
  }

  get(id: string): Packet | undefined {
    return this.#store.inbound.get(WILL_PREFIX + hash(id), isPacket)
  }

  /** Deletes and returns a client's will message, unless it belongs to another broker than `brokerId`. */
  delete(id: string, brokerId: string | undefined): Packet | undefined {
    const key = WILL_PREFIX + hash(id)
    const isTarget = (will: Packet | undefined): boolean =>
      will !== undefined && (brokerId === undefined || will.brokerId === brokerId)
    if (isTarget(this.#local.get(key))) this.#local.delete(key)
    const will = this.#store.inbound.get(key, isPacket)
    if (!isTarget(will)) return undefined
    this.#store.state.delete(key)
    return will
  }

  /** Yields the will messages of clients whose brokers are not in `brokers`. The event loop runs between pages. */
  async *orphans(brokers: Record<string, unknown>): AsyncGenerator<Packet> {
    try {
      for await (const keys of keyPages(this.#store.state, WILL_PREFIX)) {
        for (const key of keys) {
          const will = this.#store.inbound.get(key, isPacket)
          if (will !== undefined && brokers[will.brokerId ?? ''] === undefined) yield will
        }
      }
    } catch (error) {
      // aedes sweeps from a timer, where the error of a stopped member would crash the process.
      if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
    }
  }

  /**
   * Publishes and deletes the orphaned wills in place of aedes, and yields none.
   *
   * If a will is rejected, aedes emits `error` before it deletes the will. One client could thus crash all brokers
   * and their replacements. Filtering is not enough: a hook may answer differently when aedes asks again.
   */
  // biome-ignore lint/correctness/useYield: aedes waits for the end of the stream.
  async *publishOrphans(broker: Broker, brokers: Record<string, unknown>): AsyncGenerator<never> {
    const batch: Promise<void>[] = []
    for await (const will of this.orphans(brokers)) {
      if (broker.closed) break
      if (batch.push(this.#publish(broker, will)) === PUBLISH_BATCH) await Promise.all(batch.splice(0))
    }
    await Promise.all(batch)
  }

  async #publish(broker: Broker, will: Packet): Promise<void> {
    const { clientId = '', brokerId } = will
    // MQTT 5 forbids this property in a PUBLISH.
    delete will.properties?.willDelayInterval
    // Under the crashed broker's ID, subscribers would compare it with that broker's counter and drop it as a duplicate.
    const packet = { ...will, brokerId: broker.id } as never
    try {
      await call((done) =>
        broker.authorizePublish?.((broker.clients?.[clientId] ?? null) as never, packet, done),
      )
      await call((done) => broker.publish?.(packet, done))
    } catch (error) {
      // A broker that shuts down leaves the will to the others.
      if (broker.closed || codeOf(error) === 'ERR_HEARSAY_STOPPED') return
      warnOnce('dropped will', () => DROPPED_WARNING)
    }
    // A will that cannot be deleted now, for example because the member has stopped, is found again.
    attempt(() => this.delete(clientId, brokerId))
  }
}
