import type { Subscription } from './subscriptions.js'

/** The latest write of one SUBSCRIBE packet's subscriptions. */
interface Write {
  readonly client: { id: string }
  /** A snapshot of the list, because `authorizeSubscribe` can modify its entries between calls. */
  readonly copy: Subscription[]
  readonly done: Promise<void>
  /** The scheduled comparison of the list with `copy`. Calls that arrive before it runs share it. */
  recheck?: Promise<void> | undefined
  isRejected?: boolean
}

/**
 * Coalesces `addSubscriptions` calls. aedes passes a SUBSCRIBE packet's whole list once for each topic in it.
 */
export class SubscribeCalls {
  readonly #store: (id: string, list: Subscription[]) => Promise<void>
  readonly #writes = new WeakMap<Subscription[], Write>()

  constructor(store: (id: string, list: Subscription[]) => Promise<void>) {
    this.#store = store
  }

  /**
   * Stores a list, unless the same list is being stored. After a rejection, further calls for that connection
   * reject too; aedes closes it.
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
    const write: Write = { client, copy: list.map((one) => ({ ...one })), done: this.#store(client.id, list) }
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
