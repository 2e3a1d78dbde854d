import type { Subscription } from './subscriptions.js'

/** The latest write for the list of one SUBSCRIBE packet. */
interface Write {
  readonly client: { id: string }
  /** What the list held. `authorizeSubscribe` may change its entries between two calls. */
  readonly copy: Subscription[]
  readonly done: Promise<void>
  /** The pending comparison of the list with `copy`, which all calls until then share. */
  recheck?: Promise<void> | undefined
  isRejected?: boolean
}

/** Merges the calls of aedes, which passes the whole list of a SUBSCRIBE packet once for each topic in it. */
export class SubscribeCalls {
  readonly #store: (id: string, list: Subscription[]) => Promise<void>
  readonly #writes = new WeakMap<Subscription[], Write>()

  constructor(store: (id: string, list: Subscription[]) => Promise<void>) {
    this.#store = store
  }

  /** Stores a list, unless that is under way. A rejected list stays rejected for its connection, which aedes closes. */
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
