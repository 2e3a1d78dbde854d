import { HashRing } from '../coordination/ring/index.ts'
import type { PeerTable } from './peer-table.ts'

const NO_MEMBERS: ReadonlySet<string> = new Set()

/** Decides which member owns each key. */
export class Ownership {
  readonly #peers: PeerTable
  /** Peers that have been sent all the values of their keys since their last handshake. */
  readonly handedOver: Set<string> = new Set()
  /** The members that have started caching. The ring omits some of them until the handshakes are complete. */
  readonly #owners = new Set<string>()
  readonly #ring = new HashRing()
  /** Peers that were already caching when this member joined, and so may hold values of its keys. */
  readonly formerOwners: Set<string> = new Set()

  constructor(peers: PeerTable) {
    this.#peers = peers
  }

  /** The owner of a key on the hash ring, skipping unresponsive members; undefined if none is left. */
  ownerOf(key: string): string | undefined {
    if (this.#ring.size === 0) return undefined
    let owner = this.#ring.owner(key)
    for (let rank = 1; owner !== undefined && this.#isAvoided(owner); rank++)
      owner = this.#ring.owners(key, rank + 1)[rank]
    return owner
  }

  #isAvoided(name: string): boolean {
    return this.#peers.view.isOverdue(this.#peers.feature, name) || this.#reportsBlock(name)
  }

  /** As `isSkipped`, for choices that need not be safe. It never restarts the handshakes. */
  #reportsBlock(name: string): boolean {
    return this.#peers.skipped.has(name, this.#peers.instances.get(name))
  }

  /** The owner of a key if this member, skipped members and those in `without` were removed from the ring. */
  nextOwner(key: string, without: ReadonlySet<string> = NO_MEMBERS): string | undefined {
    for (const name of this.#ring.owners(key, 2 + without.size + this.#peers.skipped.size)) {
      if (name !== this.#peers.me && !without.has(name) && !this.#reportsBlock(name)) return name
    }
    return undefined
  }

  /** Whether a member owns a share of the keys. */
  isOnRing(name: string): boolean {
    return this.#ring.has(name)
  }

  /** The member that owned the key before this one joined the ring. */
  formerOwner(key: string): string | undefined {
    const next = this.nextOwner(key)
    return next !== undefined && this.formerOwners.has(next) && !this.#isAvoided(next) ? next : undefined
  }

  addToRing(name: string): void {
    this.#owners.add(name)
    if (!this.#ring.has(name)) this.#ring.add({ name })
  }

  remove(name: string): void {
    this.formerOwners.delete(name)
    this.handedOver.delete(name)
    this.#owners.delete(name)
    this.#ring.remove(name)
  }

  /** Takes a member off the ring until it is added again, or until `restoreSuspended`. */
  suspend(name: string): void {
    this.#ring.remove(name)
  }

  restoreSuspended(): void {
    for (const name of this.#owners) this.addToRing(name)
  }
}
