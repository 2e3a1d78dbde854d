import { shortenTombstones } from '../../addon/natives.ts'
import type { AnyCluster } from '../../any-cluster.ts'
import { countDropped } from '../../common/dropped.ts'
import { codeOf } from '../../common/errors.ts'
import type { Shape } from '../../common/shapes.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Quota } from '../../namespace.ts'
import type { State } from '../../state/state.ts'
import { keyPages } from '../common/pages.ts'
import { values } from '../common/values.ts'
import type { Broker } from './packets.ts'

/**
 * Codes of the write errors after which an MQTT packet is dropped instead of the error being thrown. aedes
 * would respond to a thrown error by closing the publisher's connection.
 */
const CAPACITY_ERRORS = ['ERR_HEARSAY_VALUE', 'ERR_HEARSAY_STORE_FULL', 'ERR_HEARSAY_QUOTA']

/** The warning for each cause in `metrics().dropped`. */
const DROP_WARNINGS = {
  mqttQueueFull: 'the queue of an MQTT client is full and drops new messages: see queueMax and queueBytesMax',
  mqttNotStored: 'an MQTT message is too large to store, or the state is full',
}

/** What a {@link PacketStore} needs from its persistence. */
export interface StoreHost {
  name: string
  quota: Quota | undefined
  /** Aborted when the persistence is destroyed. */
  signal: AbortSignal
  broker(): Broker | undefined
}

/** The namespace in which the parts of one persistence keep their data. */
export class PacketStore {
  readonly cluster: AnyCluster
  readonly state: State
  readonly inbound: Inbound
  readonly #host: StoreHost
  readonly #warned = new Set<string>()

  constructor(cluster: AnyCluster, host: StoreHost) {
    const space = cluster.namespace(host.name, { codec: values, quota: host.quota })
    shortenTombstones(cluster, host.name)
    this.cluster = cluster
    this.state = space.state
    this.inbound = new Inbound(space)
    this.#host = host
    for (const cause of Object.keys(DROP_WARNINGS)) countDropped(cluster, cause, 0)
  }

  get broker(): Broker | undefined {
    return this.#host.broker()
  }

  /** Calls `listener` for each change of a key with this prefix, until the persistence is destroyed. */
  watch<T>(prefix: string, shape: Shape<T>, listener: (key: string, value: T | undefined) => void): void {
    const { signal } = this.#host
    this.inbound.watch(prefix, shape, listener, { signal }).catch((error: unknown) => {
      if (!signal.aborted) process.emitWarning(error as Error)
    })
  }

  /**
   * Calls `visit` with the current value of each key with this prefix, and lets the event loop run between pages.
   * It decodes one value at a time, because all together may not fit in the heap.
   */
  async scan<T>(prefix: string, shape: Shape<T>, visit: (key: string, value: T) => void): Promise<void> {
    for await (const keys of keyPages(this.state, prefix)) {
      for (const key of keys) {
        const value = this.inbound.get(key, shape)
        if (value !== undefined) visit(key, value)
      }
    }
  }

  /** Writes a packet to the state. Returns false if it is too large, or if the state or quota is full. */
  write(key: string, value: unknown, ttlMs?: number): boolean {
    try {
      this.state.set(key, value, { ttlMs })
      return true
    } catch (error) {
      if (!CAPACITY_ERRORS.includes(codeOf(error))) throw error
      return this.recordDrop('mqttNotStored', error)
    }
  }

  /** Counts a dropped packet, and warns once per cause. */
  recordDrop(kind: keyof typeof DROP_WARNINGS, cause?: unknown): false {
    countDropped(this.cluster, kind)
    if (!this.#warned.has(kind)) process.emitWarning(new Error(DROP_WARNINGS[kind], { cause }))
    this.#warned.add(kind)
    return false
  }
}
