import { codeOf } from '../../common/errors.js'
import { keyPages } from '../common/pages.js'
import { copyForStorage, hash, isPacket, type Packet } from './packets.js'
import type { PacketStore } from './store.js'

/** Prefix of the state keys. It is followed by the hash of a client ID. */
const WILL_PREFIX = 'w/'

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
}
