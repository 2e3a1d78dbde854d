import { isRunning, mayBePaused, writeIgnoringQuotas } from '../../../addon/natives.ts'
import type { AnyCluster } from '../../../any-cluster.ts'
import { BoundedMap } from '../../../common/bounded.ts'
import { attempt } from '../../../common/errors.ts'
import { after, performance, type Timer } from '../../../common/timers.ts'
import { fallbacksOf, limitReporterOf } from '../../../internals.ts'
import { MARKER_GRACE_MS, type SessionReplica } from './replica.ts'
import { hasNewerContent, outranks, type Rank, type StoredSession } from './stored.ts'

/** Capacity of the cache of session changes, in characters. */
const CHANGE_CACHE_CHARS_MAX = 16_000_000
/** How often a cached change is compared with the replica. */
const REPLICA_CHECK_INTERVAL_MS = 5_000
/** How long writes stay cached after an unreachable member has returned, so that its renewals can arrive. */
const CATCH_UP_MS = 30_000
/**
 * If a logout has not replicated within this time, this server records it in the shared state, because its
 * sender may have crashed. Doing so earlier would multiply the writes whenever replication lags.
 */
const LOGOUT_TAKEOVER_MS = 60_000
/** Maximum number of remembered session IDs that were destroyed while this server had no such session. */
const UNKNOWN_IDS_MAX = 10_000
/** How many of the IDs in `#destroyedUnknown` each sweep checks for a session that has arrived late. */
const UNKNOWN_IDS_PER_SWEEP = 500
const SWEEP_INTERVAL_MS = 1_000

/** A version of a session, as its writer sends it to the other servers. */
export interface SessionWrite {
  rank: Rank
  /** JSON with the properties of a `StoredSession`. */
  text: string
  /** The write's version in the shared state. */
  version: string
  ttlMs: number
}

/** All times of a cached change are those of `performance.now()`. */
interface CachedWrite extends Omit<SessionWrite, 'ttlMs'> {
  expiresAt: number
  /** When to compare the change with the replica next. */
  checkAt: number
  /** Until when an earlier write of another server, which this one has replaced, may still replicate. */
  contestedUntil: number
}

interface CachedLogout {
  text: undefined
  /** When this server stops waiting for the logout's replication. */
  expiresAt: number
  checkAt: number
}

type CachedChange = CachedWrite | CachedLogout

/** Size of a cache entry in characters, plus 100 for its overhead. A message's text includes the ID. */
const sizeOf = ({ text }: CachedChange, sid: string): number => (text ?? sid).length + 100

/**
 * The session changes of the last few seconds, on every server.
 *
 * They stand in for a replica that lags. They also correct it: if the shared state keeps a version of lower
 * rank, such as a concurrent renewal, any server that has cached the write stores it again. That is safe to
 * repeat, because the write keeps its rank.
 */
export class RecentChanges {
  readonly #cluster: AnyCluster
  readonly #replica: SessionReplica
  readonly #markDestroyedIfKnown: (sid: string) => boolean
  readonly #changes = new BoundedMap<string, CachedChange>(CHANGE_CACHE_CHARS_MAX, {
    weigh: sizeOf,
    evicted: (change, sid) => this.#handleDropped(sid, change),
  })
  /**
   * Session IDs that were destroyed while no such session was known, with their expiry by
   * `performance.now()`. Any visitor can make up such an ID, so its destruction is recorded in the shared
   * state only if the session arrives later. Evictions are routine, because each first login with `regenerate`
   * destroys an unsaved session.
   */
  readonly #destroyedUnknown = new BoundedMap<string, number>(UNKNOWN_IDS_MAX)
  /** Until when replicated writes stay cached, because a member that missed them may renew the old content. */
  #keepUntil = 0
  #sweepTimer: Timer | undefined

  /** `markDestroyedIfKnown` records a logout in the shared state if the session exists, and says whether it did. */
  constructor(cluster: AnyCluster, replica: SessionReplica, markDestroyedIfKnown: (sid: string) => boolean) {
    this.#cluster = cluster
    this.#replica = replica
    this.#markDestroyedIfKnown = markDestroyedIfKnown
  }

  ids(): Iterable<string> {
    return this.#changes.keys()
  }

  hasLogout(sid: string): boolean {
    const change = this.#changes.get(sid)
    return (change !== undefined && change.text === undefined) || this.#destroyedUnknown.has(sid)
  }

  /** Returns the newer of a session's cached version and `stored`, its version in the replica. */
  newestOf(sid: string, stored: StoredSession | undefined): StoredSession | undefined {
    const write = this.#writeOf(sid)
    if (write === undefined || !outranks(write.rank, stored)) return stored
    if (write.expiresAt <= performance.now() || this.#replica.hasTombstone(sid, write.version))
      return undefined
    return JSON.parse(write.text)
  }

  /**
   * Returns until when a version that is missing in the replica may still arrive, and replace a write that this
   * server makes now. The time is in the past if there is no such version.
   */
  contestedUntil(sid: string, stored: Rank | undefined): number {
    const write = this.#writeOf(sid)
    if (write === undefined) return 0
    return outranks(write.rank, stored) ? performance.now() + REPLICA_CHECK_INTERVAL_MS : write.contestedUntil
  }

  /** Caches a write that this server has stored. */
  addOwnWrite(sid: string, write: SessionWrite, contestedUntil: number): void {
    this.#cacheWrite(sid, write, contestedUntil)
  }

  /** Caches a write of another server. */
  addWrite(sid: string, write: SessionWrite): void {
    if (this.hasLogout(sid)) return
    const previous = this.#writeOf(sid)
    const isLate = previous !== undefined && !outranks(write.rank, previous.rank)
    if (isLate && previous.expiresAt > performance.now()) return
    const stored = this.#replica.rankOf(sid)
    // The replica's version can expire sooner, and then no earlier one may reappear.
    if (stored !== undefined && outranks(stored, write.rank)) return void this.#changes.delete(sid)
    const cached = this.#cacheWrite(sid, write, 0)
    // Undo a concurrent renewal, or a write of a replaced generation, before this write is acknowledged. The order
    // of other concurrent writes can wait for the sweep.
    const mayConflict =
      stored !== undefined && (stored.renewed !== undefined || stored.epoch !== write.rank.epoch)
    if (mayConflict && outranks(write.rank, stored)) this.#repair(sid, cached)
  }

  /** Caches a logout. `isMarked` says whether its sender has recorded it in the shared state. */
  addLogout(sid: string, isMarked: boolean): void {
    if (!isMarked) this.#takeOverLogout(sid)
    const now = performance.now()
    const [expiresAt, checkAt] = [now + LOGOUT_TAKEOVER_MS, now + REPLICA_CHECK_INTERVAL_MS]
    this.#cache(sid, { text: undefined, expiresAt, checkAt })
  }

  forget(sid: string): void {
    this.#changes.delete(sid)
    this.#destroyedUnknown.delete(sid)
  }

  /** Stores a session's cached write again, with a new state version, unless the replica has a higher rank. */
  storeAgain(sid: string): void {
    const write = this.#writeOf(sid)
    const stored = this.#replica.rankOf(sid)
    if (write !== undefined && stored !== undefined && !outranks(stored, write.rank)) this.#store(sid, write)
  }

  #writeOf(sid: string): CachedWrite | undefined {
    const change = this.#changes.get(sid)
    return change?.text === undefined ? undefined : change
  }

  #cacheWrite(
    sid: string,
    { rank, text, version, ttlMs }: SessionWrite,
    contestedUntil: number,
  ): CachedWrite {
    const now = performance.now()
    const [expiresAt, checkAt] = [now + ttlMs, now + REPLICA_CHECK_INTERVAL_MS]
    const write = { rank, text, version, expiresAt, checkAt, contestedUntil }
    this.#cache(sid, write)
    return write
  }

  #cache(sid: string, change: CachedChange): void {
    this.#changes.set(sid, change)
    this.#sweepTimer ??= after(SWEEP_INTERVAL_MS, () => this.#sweep()).unref()
  }

  /** Stores a write that outranks the replica's version, if replication will not deliver it. Says whether it did. */
  #repair(sid: string, write: CachedWrite): boolean {
    const repair = (): boolean => this.#replica.hasLaterVersion(sid, write.version) && this.#store(sid, write)
    // If the state is full, the write stays cached and the next check tries again.
    return attempt(repair) ?? false
  }

  #store(sid: string, write: CachedWrite): boolean {
    const ttlMs = Math.ceil(write.expiresAt - performance.now())
    if (ttlMs <= 0 || this.#replica.isDestroyed(sid)) return false
    const json = JSON.stringify(JSON.parse(write.text).data)
    write.version = writeIgnoringQuotas(this.#cluster, () => this.#replica.set(sid, write.rank, json, ttlMs))
    return true
  }

  /** Compares a cached change with the replica, and repairs the replica if it has kept a version of lower rank. */
  #check(sid: string, change: CachedChange): 'missing' | 'repaired' | 'replicated' | 'obsolete' {
    const check = () => {
      if (change.text === undefined) return this.#replica.isDestroyed(sid) ? 'obsolete' : 'missing'
      const stored = this.#replica.rankOf(sid)
      if (stored !== undefined && hasNewerContent(stored, change.rank)) return 'obsolete'
      if (!outranks(change.rank, stored)) return 'replicated'
      if (this.#replica.isDestroyed(sid) || this.#replica.hasTombstone(sid, change.version)) return 'obsolete'
      return this.#repair(sid, change) ? 'repaired' : 'missing'
    }
    // Reading throws if the cluster has stopped or the ID is invalid. Neither leaves anything to wait for.
    return attempt(check) ?? 'obsolete'
  }

  /**
   * Handles a change that was evicted or has expired. A logout must not be undone. Storing a missing write would
   * add to a backlog of replication, so this server lacks it until it replicates.
   */
  #handleDropped(sid: string, change: CachedChange): void {
    if (this.#check(sid, change) !== 'missing') return
    if (change.text === undefined) this.#takeOverLogout(sid)
    else if (change.expiresAt > performance.now()) {
      fallbacksOf(this.#cluster).record('sessions')
      limitReporterOf(this.#cluster)('characters of unreplicated sessions', CHANGE_CACHE_CHARS_MAX)
    }
  }

  /** Records a logout in the shared state on behalf of its sender, now or when the session arrives. */
  #takeOverLogout(sid: string): void {
    if (!this.#markDestroyedIfKnown(sid)) this.#destroyedUnknown.set(sid, performance.now() + MARKER_GRACE_MS)
  }

  /** Whether a member is paused or partitioned, as far as this one can tell. */
  #hasUnreachableMember(): boolean {
    const members = attempt(() => this.#cluster.members({ liveness: ['suspect', 'dead'] })) ?? []
    return members.some(({ name, liveness }) => liveness === 'suspect' || mayBePaused(this.#cluster, name))
  }

  #sweep(): void {
    const now = performance.now()
    if (this.#hasUnreachableMember()) this.#keepUntil = now + CATCH_UP_MS
    for (const [sid, change] of this.#changes) {
      if (change.checkAt > now) continue
      change.checkAt = now + REPLICA_CHECK_INTERVAL_MS
      if (change.expiresAt <= now) {
        this.#changes.delete(sid)
        this.#handleDropped(sid, change)
        continue
      }
      const status = this.#check(sid, change)
      if (status === 'obsolete' || (status === 'replicated' && this.#keepUntil <= now))
        this.#changes.delete(sid)
    }
    this.#sweepUnknownIds(now)
    const isIdle = this.#changes.size + this.#destroyedUnknown.size === 0 || !isRunning(this.#cluster)
    this.#sweepTimer = isIdle ? undefined : after(SWEEP_INTERVAL_MS, () => this.#sweep()).unref()
  }

  #sweepUnknownIds(now: number): void {
    for (let left = Math.min(this.#destroyedUnknown.size, UNKNOWN_IDS_PER_SWEEP); left > 0; left--) {
      const [sid = '', expiresAt = 0] = this.#destroyedUnknown.oldest() ?? []
      if (this.#markDestroyedIfKnown(sid) || expiresAt <= now) this.#destroyedUnknown.delete(sid)
      else this.#destroyedUnknown.set(sid, expiresAt)
    }
  }
}
