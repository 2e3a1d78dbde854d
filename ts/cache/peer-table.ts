import type { AvoidingFeature, Responsiveness } from '../common/responsiveness.ts'
import type { RoundTrips } from '../common/round-trips.ts'
import type { NameSnapshot } from './name-snapshot.ts'
import type { SkippedMembers } from './skipped.ts'
import type { Drop, Stamp } from './wire.ts'

/** What the parts of `Peers` need of it. The class documents these members. */
export interface PeerTable {
  readonly me: string
  readonly instances: ReadonlyMap<string, string>
  readonly roundTrips: RoundTrips
  readonly view: Responsiveness
  readonly feature: AvoidingFeature
  readonly skipped: SkippedMembers
  readonly nameSnapshot: NameSnapshot
  readonly hasEnded: boolean
  episode: number
  addPeer(name: string, run: string): void
  removePeer(name: string, run?: string): void
  isSkipped(name: string): boolean
  isInstanceSkipped(name: string, run: string, minMs?: number): boolean
  stamp(): Stamp
  recordFallback(name?: string): void
  wakeIfSynced(): void
}

/** What `Peers` and its parts need of their cache. */
export interface PeersHost {
  /** Restarts the handshakes if this process has been paused or blocked. */
  checkForPause(): void
  /** Returns what was deleted after `time`, or shortly before it. */
  deletedSince(time: number): Drop
  /** Clears the local cache, because deletes may have been missed. */
  forgetAll(): void
  /** Stops using the values that are cached now, because a peer may yet report their deletes. */
  hideValues(): void
  /** Uses the hidden values again if they are valid, and otherwise drops them. */
  endHiding(areValid: boolean): void
  /** Clears the cache on all members. */
  clearAll(): Promise<void>
  /** Clears the local cache, and stops caching until `opened` is called. */
  closed(): void
  /** Starts caching. Called once all peers know that they must send their deletes to this member. */
  opened(): void
  /** Called when a member starts caching, and so takes over a share of the keys. */
  arrived(name: string): void
}
