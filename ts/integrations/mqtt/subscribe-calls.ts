import type { Subscription } from './packets.ts'

/** The most recent attempt to store the subscriptions of one MQTT SUBSCRIBE packet. */
interface SubscriptionWrite {
  readonly client: { id: string }
  /** The subscriptions as they were stored. `authorizeSubscribe` can modify the originals between calls. */
  readonly copy: Subscription[]
  readonly done: Promise<void>
  /**
   * A scheduled check of whether the subscriptions have changed since `copy` was taken. All calls that arrive
   * before the check runs share this promise.
   */
  recheck?: Promise<void> | undefined
  isRejected?: boolean
}

/**
 * Merges duplicate `addSubscriptions` calls into one write. For a SUBSCRIBE packet with several topics, aedes
 * 1.2 makes one call per topic, and passes the packet's whole list each time.
 */
export class SubscribeCalls {
  readonly #store: (id: string, list: Subscription[]) => Promise<void>
  readonly #writes = new WeakMap<Subscription[], SubscriptionWrite>()

  constructor(store: (id: string, list: Subscription[]) => Promise<void>) {
    this.#store = store
  }

  /**
   * Stores a list of subscriptions, unless the same list is already being stored. If the write fails,
   * repeated calls from the same connection reject with the same error, and aedes closes the connection.
   */
  add(client: { id: string }, list: Subscription[]): Promise<void> {
    const last = this.#writes.get(list)
    if (last?.client.id !== client.id) return this.#write(client, list)
    if (last.isRejected) return last.client === client ? last.done : this.#write(client, list)
    last.recheck ??= Promise.resolve().then(() => {
      last.recheck = undefined
      const isSame = ({ topic, qos }: Subscription, at: number): boolean =>
        last.copy[at]?.topic === topic && last.copy[at].qos === qos
      return last.isRejected || list.every(isSame) ? last.done : this.#write(client, list)
    })
    return last.recheck
  }

  #write(client: { id: string }, list: Subscription[]): Promise<void> {
    const write: SubscriptionWrite = {
      client,
      copy: list.map((one) => ({ ...one })),
      done: this.#store(client.id, list),
    }
    this.#writes.set(list, write)
    write.done.then(
      () => this.#writes.get(list) === write && this.#writes.delete(list),
      () => {
        write.isRejected = true
      },
    )
    return write.done
  }
}
