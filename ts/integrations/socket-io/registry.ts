import type { HubRecovery } from './recovery/hub.ts'
import type { AddressedResponse, Announcement } from './wire.ts'

/**
 * The methods that the hub calls on each adapter. An adapter serves one Socket.IO namespace on one server.
 */
export interface HubAdapter {
  readonly announcement: Announcement
  readonly isClosing: boolean
  /** A closed adapter still receives the responses to its own requests, but is not announced. */
  readonly isClosed: boolean
  /** Records that the member `from` runs a server. */
  addServer(announcement: Announcement, from: string): void
  /** Handles a response that this member received. Ignores it if it is for another adapter. */
  handleResponse(answer: AddressedResponse): void
  /** Removes the servers that match `isGone`, and stops waiting for their responses. */
  removeServers(isGone: (instanceId: string | undefined, from: string) => boolean): void
  /** Sends all packets to all servers for a while, because some servers may not be known yet. */
  startJoinGrace(): void
  /** Called before the servers of a failed process are removed. It has no `unreachableAt` if it exited. */
  recordFailure(instanceId: string, unreachableAt: number | undefined): void
  /** Called before the servers of a process that has left are removed. */
  recordDeparture(instanceId: string): void
  /** Opens a dynamic namespace on this adapter's server. Resolves with whether it now has that namespace's history. */
  adopt(namespace: string): Promise<boolean>
  /** Present only if the Socket.IO server has the option `connectionStateRecovery`. */
  readonly recovery: HubRecovery | undefined
}

/** The adapters of one process, by Socket.IO namespace. */
export class AdapterRegistry {
  readonly #byNamespace = new Map<string, Set<HubAdapter>>()

  get isEmpty(): boolean {
    return this.#byNamespace.size === 0
  }

  add(adapter: HubAdapter): void {
    this.#byNamespace.getOrInsertComputed(adapter.announcement[0], () => new Set()).add(adapter)
  }

  delete(adapter: HubAdapter): void {
    const [namespace] = adapter.announcement
    const adapters = this.#byNamespace.get(namespace)
    if (adapters?.delete(adapter) && adapters.size === 0) this.#byNamespace.delete(namespace)
  }

  of(namespace: string): HubAdapter[] {
    return [...(this.#byNamespace.get(namespace) ?? [])]
  }

  *all(): Generator<HubAdapter> {
    for (const adapters of this.#byNamespace.values()) yield* adapters
  }
}
