import { attempt } from '../../common/errors.ts'
import { perProcess } from '../../common/per-process.ts'
import { limitReporterOf } from '../../internals.ts'
import { copyForStorage, hash, isPacket, type Packet } from './packets.ts'
import { RetainedPreviews } from './previews.ts'
import type { PacketStore } from './store.ts'
import { createTopicMatcher, TopicTree } from './topic-tree.ts'

const RETAINED_PREFIX = 'r/'

const keyOf = (topic: string): string => RETAINED_PREFIX + hash(topic)
const hasWildcard = (filter: string): boolean => /[+#]/.test(filter)

/**
 * Maps a broker's emitter to the callback through which it passes other brokers' retained MQTT messages to
 * the persistence.
 */
export const retainedListeners: WeakMap<object, (packet: Packet, from: string) => void> = perProcess(
  'retained listeners',
  () => new WeakMap(),
)

/** The retained message of each MQTT topic. */
export class RetainedMessages {
  readonly #store: PacketStore
  readonly #previews: RetainedPreviews<Packet>
  /** The state keys by topic, for wildcard filters. It can still list a message that has just been deleted. */
  readonly #index = new TopicTree<{ topic: string }>()
  /** The entries of `#index`, by state key. */
  readonly #indexed = new Map<string, { topic: string }>()

  constructor(store: PacketStore) {
    this.#store = store
    this.#previews = new RetainedPreviews(
      store.inbound,
      (key) => this.#stored(key),
      limitReporterOf(store.cluster),
    )
  }

  watch(): void {
    const { broker, state } = this.#store
    this.#store.watch(RETAINED_PREFIX, isPacket, (key, packet) => {
      this.#previews.handleStored(key, packet)
      if (packet !== undefined) this.#addToIndex(key, packet.topic)
      // The topic may have a newer message, whose change is still queued.
      else if (attempt(() => state.has(key)) === false) this.#removeFromIndex(key)
    })
    if (broker?.mq) retainedListeners.set(broker.mq, (packet, from) => this.#receive(packet, from))
  }

  load(): Promise<void> {
    return this.#store.scan(RETAINED_PREFIX, isPacket, (key, { topic }) => this.#addToIndex(key, topic))
  }

  /** Stores the retained message of a topic. An empty payload deletes it. */
  set(packet: Packet): void {
    const key = keyOf(packet.topic)
    this.#previews.delete(key)
    const isStored = packet.payload.length > 0 && this.#store.write(key, copyForStorage(packet))
    if (isStored) this.#addToIndex(key, packet.topic)
    // If the new message cannot be stored, later subscribers must not get the outdated one.
    else this.#clear(key, packet.topic)
  }

  /** Deletes a topic's message, even if it has not replicated here yet. */
  #clear(key: string, topic: string): void {
    const { state } = this.#store
    // `delete` leaves a tombstone only for a key that this replica has.
    if (!state.delete(key) && this.#store.write(key, { topic, payload: '' })) state.delete(key)
  }

  /** Lists the messages that match any of these filters, each once. */
  match(filters: string[]): Packet[] {
    const keys = new Set(
      filters.flatMap((filter) => (hasWildcard(filter) ? this.#index.select(filter) : keyOf(filter))),
    )
    if (filters.some(hasWildcard)) {
      const matches = createTopicMatcher(filters)
      for (const { key, packet } of this.#previews.all()) if (matches(packet.topic)) keys.add(key)
    }
    return [...keys].flatMap((key) => {
      const packet = this.#previews.get(key) ?? this.#stored(key)
      return packet !== undefined && packet.payload.length > 0 ? [packet] : []
    })
  }

  #stored(key: string): Packet | undefined {
    return this.#store.inbound.get(key, isPacket)
  }

  /**
   * Caches a retained MQTT message that another broker has broadcast. New subscribers need the message
   * immediately, but its stored copy may replicate later.
   */
  #receive(packet: Packet, from: string): void {
    if (!this.#store.inbound.accepts(packet, isPacket)) return
    const key = keyOf(packet.topic)
    this.#previews.add(key, packet, from)
    // A message that has already replicated gets no preview, although its change may still be queued.
    if (packet.payload.length > 0 && this.#previews.get(key) === undefined)
      this.#addToIndex(key, packet.topic)
  }

  #addToIndex(key: string, topic: string): void {
    if (this.#indexed.has(key)) return
    const entry = { topic }
    this.#indexed.set(key, entry)
    this.#index.add(key, entry)
  }

  #removeFromIndex(key: string): void {
    const entry = this.#indexed.get(key)
    if (entry !== undefined) this.#index.remove(key, entry.topic)
    this.#indexed.delete(key)
  }
}
