import type { AnyCluster } from '../../any-cluster.ts'
import { isBuffer } from '../../common/shapes.ts'
import { Inbound } from '../../messages/inbound.ts'
import { shared } from '../common/shared.ts'
import { values } from '../common/values.ts'

/**
 * Delivers a message from the member `from` to one open copy of a document. Resolves when any replies have
 * reached that member. Never rejects.
 */
export type Receive = (message: Buffer, from: string) => Promise<void>

interface DocumentCopies {
  receivers: Set<Receive>
  stopResponding(): void
}

/**
 * Routes messages to all open copies of a document in this process. Several bundles or a hot reload can each
 * run a Hocuspocus server with its own copy, but a member can register only one responder per topic.
 */
export class LocalCopies {
  readonly #inbound: Inbound
  /** The name of this member. */
  readonly self: string
  readonly #copiesByTopic = new Map<string, DocumentCopies>()
  #lastReplyId = 0

  constructor(cluster: AnyCluster, name: string) {
    this.#inbound = new Inbound(cluster.namespace(name, { codec: values }))
    this.self = cluster.self.name
  }

  /**
   * Registers an open copy of a document for the sync requests of other members. Returns a function that
   * unregisters the copy.
   */
  add(topic: string, receive: Receive): () => void {
    const respond = async (message: Buffer, { from }: { from: string }): Promise<true> => {
      if (from !== this.self) await this.deliver(topic, message, undefined, from)
      return true
    }
    const { receivers, stopResponding } = this.#copiesByTopic.getOrInsertComputed(topic, () => ({
      receivers: new Set<Receive>(),
      stopResponding: this.#inbound.respond(topic, isBuffer, respond),
    }))
    receivers.add(receive)
    return () => {
      if (!receivers.delete(receive) || receivers.size > 0) return
      this.#copiesByTopic.delete(topic)
      stopResponding()
    }
  }

  /** Passes a message to every open copy of a document in this process, except the copy that sent it. */
  async deliver(topic: string, message: Buffer, sender?: Receive, from: string = this.self): Promise<void> {
    const others = [...(this.#copiesByTopic.get(topic)?.receivers ?? [])].filter((one) => one !== sender)
    // Yield first: a local sender may be inside a Yjs transaction, which the replies must not join.
    if (sender !== undefined) await Promise.resolve()
    await Promise.all(others.map((receive) => receive(message, from)))
  }

  /** Returns a cluster-wide unique ID for a reply that is sent in parts. */
  nextReplyId(): string {
    return `${this.self} ${++this.#lastReplyId}`
  }
}

export const localCopiesOf: (cluster: AnyCluster, name: string) => LocalCopies = shared(
  'hocuspocus',
  (cluster, name) => new LocalCopies(cluster, name),
)
