import { BoundedMap } from '../common/bounded.ts'
import type { Clock } from '../common/clock.ts'
import type { Member } from '../common/member.ts'
import type { AvoidingFeature, Responsiveness } from '../common/responsiveness.ts'
import type { RoundTrips } from '../common/round-trips.ts'
import { fallbacksOf, responsivenessOf, roundTripsOf } from '../internals.ts'
import { type PeerFeed, peerFeedOf } from '../members/peer-feed.ts'
import type { Namespace } from '../namespace.ts'
import { Handshakes } from './handshakes.ts'
import { NameSnapshot } from './name-snapshot.ts'
import { Ownership } from './ownership.ts'
import type { PeersHost, PeerTable } from './peer-table.ts'
import { Repair } from './repair.ts'
import { PeerRequests } from './requests.ts'
import { SkippedMembers } from './skipped.ts'
import type { CacheCluster } from './types.ts'
import type { Put, Puts, Stamp } from './wire.ts'

/** Maximum peer processes for which the sequence number of the last delete or write is remembered. */
const TRACKED_SENDERS_MAX = 4_096

/** Tracks the members that have this cache (the peers). */
export class Peers implements PeerTable {
  /** The other members with this cache: name to process instance id. */
  readonly instances: Map<string, string> = new Map()
  /** The name of this member. */
  readonly me: string
  readonly roundTrips: RoundTrips
  /** The last reported block of this member that made it reset, or that preceded this cache. */
  episode: number
  hasEnded = false
  readonly view: Responsiveness
  /** This cache's name in `view`. Another cache's timeout must not move an owner that is loading. */
  readonly feature: AvoidingFeature
  readonly skipped: SkippedMembers
  readonly ownership: Ownership
  readonly requests: PeerRequests
  readonly repair: Repair
  readonly handshakes: Handshakes
  readonly #cluster: CacheCluster
  readonly #host: PeersHost
  /** Callers that wait until `isSynced` is true. */
  readonly #syncWaiters: (() => void)[] = []
  readonly #feed: PeerFeed
  /** The names of all live members, with or without this cache; undefined after they have changed. */
  #cachedNameSnapshot: NameSnapshot | undefined
  readonly #stopFollowing: () => void
  #lastSequence = 0
  /** The highest sequence number of a delete or write received from each peer process. */
  readonly #lastSequenceByPeer = new BoundedMap<string, number>(TRACKED_SENDERS_MAX)

  constructor(cluster: CacheCluster, space: Namespace, clock: Clock, host: PeersHost) {
    this.#cluster = cluster
    this.#host = host
    this.me = cluster.self.name
    this.roundTrips = roundTripsOf(cluster)
    this.view = responsivenessOf(cluster)
    this.feature = `cache ${space.name}`
    this.episode = this.view.ownEpisode()
    this.ownership = new Ownership(this)
    this.requests = new PeerRequests(this, clock, space)
    this.repair = new Repair(this, this.ownership, this.requests, clock, host)
    this.handshakes = new Handshakes(this, this.ownership, this.requests, this.repair, cluster, clock, host)
    // A member that was skipped in the handshakes starts one itself, unless its report was outdated.
    this.skipped = new SkippedMembers(this.view, clock, this.instances, (name) =>
      this.handshakes.startHandshake(name),
    )
    this.#feed = peerFeedOf(cluster)
    this.#stopFollowing = this.#feed.follow({
      up: (member) => this.#handleUp(member),
      down: (member, mayReturn) => this.#handleDown(member, mayReturn),
    })
  }

  /**
   * Starts handshakes with members that have joined or reconnected, but whose events are still queued.
   * Returns the promise `settled`, which then includes those handshakes.
   */
  catchUp(): Promise<void> {
    if (!this.hasEnded) this.#feed.catchUp()
    return this.handshakes.settled
  }

  #handleUp({ name, id }: Member): void {
    this.#handleListChange(name)
    const before = this.instances.get(name)
    if (before !== undefined && before !== id) this.removePeer(name, before)
    if (!this.repair.startIfRevived(name, id)) this.handshakes.startHandshake(name)
  }

  #handleDown({ name, id }: Member, mayReturn: boolean): void {
    this.#handleListChange(name)
    if (mayReturn && this.instances.get(name) === id) this.repair.recordDeath(name, id)
    this.removePeer(name, id)
  }

  #handleListChange(name: string): void {
    this.#cachedNameSnapshot = undefined
    this.requests.blocked.forget(name)
  }

  /** Whether the handshakes are complete, and all reconnected members have reported their deletes. */
  get isSynced(): boolean {
    return this.handshakes.isSettled && !this.repair.awaitsReports
  }

  /** Resolves when `isSynced` is true. */
  untilSynced(): Promise<void> {
    return new Promise((resolve) => {
      this.#syncWaiters.push(resolve)
      this.wakeIfSynced()
    })
  }

  wakeIfSynced(): void {
    if (this.isSynced) for (const resolve of this.#syncWaiters.splice(0)) resolve()
  }

  /** Returns this process's id and next sequence number, for a message that deletes or sets values. */
  stamp(): Stamp {
    return { run: this.#cluster.self.id, number: ++this.#lastSequence }
  }

  /**
   * Records a message's sequence number, and returns whether the values in it may be stored. They may not if
   * a newer message of the sender arrived first, because they may have been deleted since.
   */
  recordStamp(name: string, { run, number }: Stamp): boolean {
    const last = this.#lastSequenceByPeer.get(run) ?? 0
    if (number <= last) return false
    this.#lastSequenceByPeer.set(run, number)
    return this.instances.get(name) === run
  }

  /** Addresses values to a peer. */
  putsFor(name: string, puts: readonly Put[]): Puts {
    return { puts, episode: this.skipped.lastResetOf(name) }
  }

  /** Whether values were sent before this member's last reset, so that it may have missed their deletes. */
  areOutdated({ episode = 0 }: Puts): boolean {
    return episode < this.episode
  }

  /** Whether a peer is skipped, because it reports a blocked event loop. */
  isSkipped(name: string): boolean {
    return this.isInstanceSkipped(name, this.instances.get(name))
  }

  isInstanceSkipped(name: string, run: string | undefined, minMs?: number): boolean {
    if (!this.skipped.has(name, run, minMs)) return false
    // The report may date from before a pause of this process.
    this.#host.checkForPause()
    return this.skipped.has(name, run, minMs)
  }

  /** Counts that the cache continues without the answer of a member. */
  recordFallback(name?: string): void {
    fallbacksOf(this.#cluster).record('cache', name)
  }

  /**
   * Removes a peer that has exited or closed the cache, unless its name now belongs to a process other than
   * `run`.
   */
  removePeer(name: string, run: string | undefined = this.instances.get(name)): void {
    if (this.instances.get(name) !== run) return
    this.instances.delete(name)
    this.view.clearOverdue(this.feature, name)
    this.repair.cancel(name)
    this.requests.unansweredSince.delete(name)
    this.ownership.remove(name)
    this.wakeIfSynced()
  }

  /** Called when a member announces that it has started caching. */
  arrived(name: string, run: string): void {
    this.addPeer(name, run)
    this.ownership.addToRing(name)
    this.#host.arrived(name)
  }

  get nameSnapshot(): NameSnapshot {
    this.#cachedNameSnapshot ??= new NameSnapshot(new Set([this.me, ...this.#feed.names()]))
    return this.#cachedNameSnapshot
  }

  end(): void {
    this.hasEnded = true
    this.skipped.end()
    this.#stopFollowing()
  }

  addPeer(name: string, run: string): void {
    this.instances.set(name, run)
    this.view.clearOverdue(this.feature, name)
    this.ownership.handedOver.delete(name)
    this.repair.forgetPredecessor(name, run)
    this.requests.blocked.forget(name)
  }
}
