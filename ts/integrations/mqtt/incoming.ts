import { copyForStorage, hash, isPacket, type Packet } from './packets.ts'
import type { PacketStore } from './store.ts'

const prefixOf = (client: string): string => `i/${hash(client)}/`
const keyOf = (client: string, { messageId }: Packet): string => `${prefixOf(client)}${messageId}`

/** The QoS 2 messages that their publishers have not released yet. */
export class IncomingMessages {
  readonly #store: PacketStore
  readonly #keepMs: number

  constructor(store: PacketStore, keepMs: number) {
    this.#store = store
    this.#keepMs = keepMs
  }

  add(client: string, packet: Packet): void {
    this.#store.write(keyOf(client, packet), copyForStorage(packet), this.#keepMs)
  }

  /** Throws if there is no such message. */
  get(client: string, packet: Packet): Packet {
    const found = this.#store.inbound.get(keyOf(client, packet), isPacket)
    if (found === undefined) throw new Error('no such packet')
    return found
  }

  /** Throws if there is no such message. */
  delete(client: string, packet: Packet): void {
    if (!this.#store.state.delete(keyOf(client, packet))) throw new Error('no such packet')
  }

  deleteAll(client: string): void {
    const { state } = this.#store
    for (const key of state.keys({ prefix: prefixOf(client) })) state.delete(key)
  }
}
