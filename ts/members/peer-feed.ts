import { packedMembers } from '../addon/natives.ts'
import { attempt } from '../common/errors.ts'
import type { Member } from '../common/member.ts'
import { isLive } from '../common/member.ts'
import type { Lagged } from './events.ts'

/** Receives the process instances that come and go. A change can be reported twice. */
export interface PeerFollower {
  /** An instance is live. `isBack` means that it may have been considered dead, and missed messages. */
  up(member: Member, isBack: boolean): void
  /** An instance has left, was replaced or was declared dead. Only in the last case `mayReturn` is true. */
  down?(member: Member, mayReturn: boolean): void
}

type FeedEvent = 'memberJoined' | 'memberRevived' | 'memberDied' | 'memberLeft' | 'lagged'

/** What the feed needs of a cluster. */
interface FeedCluster {
  readonly self: Member
  members(): Member[]
  member(name: string): Member | undefined
  on(event: FeedEvent, listener: (event: Member | Lagged) => void): unknown
  off(event: FeedEvent, listener: (event: Member | Lagged) => void): unknown
}

/** Turns a cluster's member events, which can be lost, into changes that add up to its member list. */
export class PeerFeed {
  readonly #cluster: FeedCluster
  readonly #followers = new Set<PeerFollower>()
  /** The live peers as the followers know them, by name. */
  #known = new Map<string, Member>()
  /** The result of `current`, and the encoded list from which it was decoded. */
  #listed: { packed: Buffer | undefined; peers: readonly Member[] } | undefined
  /** The list of the last `catchUp`, unless a peer has gone since. */
  #caughtUpWith: readonly Member[] | undefined
  readonly #listeners: [FeedEvent, (event: Member | Lagged) => void][] = [
    ['memberJoined', (member) => this.#up(member as Member, false)],
    ['memberRevived', (member) => this.#up(member as Member, true)],
    ['memberDied', (member) => this.#down(member as Member, true)],
    ['memberLeft', (member) => this.#down(member as Member, false)],
    ['lagged', (lagged) => (lagged as Lagged).source === 'events' && this.#reconcile()],
  ]

  constructor(cluster: FeedCluster) {
    this.#cluster = cluster
  }

  /** Reports future changes of the live peers. Returns a function that stops that. */
  follow(follower: PeerFollower): () => void {
    if (this.#followers.size === 0) {
      this.#known = this.#livePeers() ?? new Map()
      for (const [event, listener] of this.#listeners) this.#cluster.on(event, listener)
    }
    this.#followers.add(follower)
    return () => {
      if (this.#followers.delete(follower) && this.#followers.size === 0)
        for (const [event, listener] of this.#listeners) this.#cluster.off(event, listener)
    }
  }

  /** The names of the live peers, as the followers know them. */
  names(): Iterable<string> {
    return this.#known.keys()
  }

  /** The live peers, ahead of queued events. The array is reused until they change. Throws once stopped. */
  current(): readonly Member[] {
    // Comparing the bytes of the list is cheaper than decoding it for every write.
    const packed = packedMembers(this.#cluster)
    if (packed === undefined || !this.#listed?.packed?.equals(packed)) {
      const me = this.#cluster.self.name
      this.#listed = { packed, peers: this.#cluster.members().filter(({ name }) => name !== me) }
    }
    return this.#listed.peers
  }

  /** Whether a process instance is live. Its messages can arrive after it has exited or was replaced. */
  isLive(name: string, id: string): boolean {
    const member = attempt(() => this.#cluster.member(name))
    return member?.id === id && isLive(member)
  }

  /** Reports the peers that have joined or returned, but whose events are still queued. Throws once stopped. */
  catchUp(): void {
    const peers = this.current()
    if (peers === this.#caughtUpWith) return
    for (const peer of peers) if (this.#known.get(peer.name)?.id !== peer.id) this.#up(peer, true)
    this.#caughtUpWith = peers
  }

  /** Undefined once this member has stopped. */
  #livePeers(): Map<string, Member> | undefined {
    return attempt(() => new Map(this.current().map((peer) => [peer.name, peer])))
  }

  #up(member: Member, isBack: boolean): void {
    const known = this.#known.get(member.name)
    if (known !== undefined && known.id !== member.id) this.#down(known, false)
    this.#known.set(member.name, member)
    for (const follower of this.#followers) follower.up(member, isBack)
  }

  #down(member: Member, mayReturn: boolean): void {
    this.#caughtUpWith = undefined
    if (this.#known.get(member.name)?.id === member.id) this.#known.delete(member.name)
    for (const follower of this.#followers) follower.down?.(member, mayReturn)
  }

  #reconcile(): void {
    const live = this.#livePeers()
    if (live === undefined) return
    for (const [name, known] of this.#known)
      if (!live.has(name)) this.#down(known, attempt(() => this.#cluster.member(name))?.liveness !== 'left')
    for (const [name, member] of live) {
      const known = this.#known.get(name)
      // If both a death and its revival were lost, only the incarnation differs.
      if (known?.id !== member.id || known.incarnation !== member.incarnation) this.#up(member, true)
    }
  }
}

const feeds = new WeakMap<FeedCluster, PeerFeed>()

/** Returns the feed that all features of a cluster share. */
export const peerFeedOf = (cluster: FeedCluster): PeerFeed =>
  feeds.getOrInsertComputed(cluster, () => new PeerFeed(cluster))
