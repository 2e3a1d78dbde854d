import type { AnyCluster } from '../../any-cluster.ts'
import { isCount } from '../../common/shapes.ts'
import { Inbound } from '../../messages/inbound.ts'
import { shared } from '../common/shared.ts'
import { values } from '../common/values.ts'
import { CANCEL_TOPIC, NEXT_TOPIC } from './wire.ts'

/** One server's open observables, by stream ID. */
export interface StreamOwner {
  has(stream: number): boolean
  /** Returns the reply to a poll. For an unknown stream, the reply carries an error. */
  next(stream: number): unknown
  cancel(stream: number): void
}

/**
 * Routes a client's polls and cancellations to the `HearsayServer` that runs the observable. A process can
 * have several such servers, but a member can register only one responder per topic.
 */
export class StreamRouter {
  readonly #inbound: Inbound
  readonly #owners = new Set<StreamOwner>()
  #cleanups: (() => void)[] = []

  constructor(cluster: AnyCluster, name: string) {
    this.#inbound = new Inbound(cluster.namespace(name, { codec: values }))
  }

  /** Adds a server. Returns a function that removes it. */
  add(owner: StreamOwner): () => void {
    if (this.#owners.size === 0) {
      this.#cleanups = [
        this.#inbound.respond(NEXT_TOPIC, isCount, (stream) => this.#ownerOf(stream)?.next(stream)),
        this.#inbound.subscribe(CANCEL_TOPIC, isCount, (stream) => this.#ownerOf(stream)?.cancel(stream)),
      ]
    }
    this.#owners.add(owner)
    return () => {
      if (this.#owners.delete(owner) && this.#owners.size === 0)
        for (const cleanup of this.#cleanups) cleanup()
    }
  }

  #ownerOf(stream: number): StreamOwner | undefined {
    const owners = [...this.#owners]
    return owners.find((owner) => owner.has(stream)) ?? owners[0]
  }
}

export const streamRouterOf: (cluster: AnyCluster, name: string) => StreamRouter = shared(
  'nestjs streams',
  (cluster, name) => new StreamRouter(cluster, name),
)
