import { untilReady } from '../any-cluster.js'
import { Backoff } from '../common/backoff.js'
import { BoundedMap } from '../common/bounded.js'
import { codeOf, HearsayError } from '../common/errors.js'
import type { Member } from '../common/member.js'
import type { Responsiveness } from '../common/responsiveness.js'
import type { RoundTrips } from '../common/round-trips.js'
import { HashRing } from '../coordination/ring.js'
import { fallbacksOf, responsivenessOf, roundTripsOf } from '../internals.js'
import { type PeerFeed, peerFeedOf } from '../members/peer-feed.js'
import { connectionless } from '../messages/connectionless.js'
import { Inbound } from '../messages/inbound.js'
import type { Namespace } from '../namespace.js'
import { BlockProbe } from './block-probe.js'
import type { Clock } from './clock.js'
import { Roster } from './roster.js'
import { SkippedMembers } from './skipped.js'
import type { CacheCluster } from './types.js'
import {
  type CacheRequest,
  type Drop,
  type Introduction,
  type Put,
  type Puts,
  parts,
  type Reply,
  readReply,
  type Stamp,
  toBytes,
} from './wire.js'

/** The topic of all cache requests. */
export const TOPIC = 'ask'
/** After this time, the answer to a delete or an announcement is overdue. `Peers.notify` keeps waiting. */
const NOTIFY_TIMEOUT_MS = 1_500
/** How long such a request stays open before it is sent again. The messenger retransmits it meanwhile. */
const NOTIFY_OPEN_MS = 10_000
const NOTIFY_TRIPS_MAX = 64
/** After this many consecutive timeouts of a peer, this member probes it for an unreported block. */
const TIMEOUTS_BEFORE_BLOCK_CHECK = 2
/**
 * After a partition heals, deletes are sent again with this delay, by which all members have reconnected.
 * Until then, a peer may have copied a stale value from a member that had not received the delete yet.
 */
const RESEND_DELAY_MS = 1_500
/**
 * How long after a peer reconnects it is sent the values of the keys that it owns. Any earlier, it would
 * reject values of keys that were invalidated during the partition.
 */
const TRANSFER_DELAY_MS = 20_000
/** If a reconnected peer does not report its deletes within this time, this member hides its values. */
const MISSED_DELETES_TIMEOUT_MS = 1_000
/** How often to check whether a blocked peer can receive the deletes that it missed. */
const RESUME_CHECK_INTERVAL_MS = 100
/** Timeout of a handshake, after which this member probes the peer for an unreported block. */
const HELLO_TIMEOUT_MS = 2_000
/** Timeout of later attempts. It exceeds the response time of any peer that has passed that check. */
const HELLO_RETRY_TIMEOUT_MS = 3_000
/**
 * How long a member ignores reported blocks when it starts its handshakes. It was not listening before, and may
 * have missed the handshake of a member that has resumed.
 */
const IGNORE_REPORTS_MS = 1_500
/**
 * A first handshake skips a member only after a block this long. The two then meet as if they had started
 * separately, which clears the cache on all members.
 */
const FIRST_HELLO_SKIP_MS = 3_500
/** First delay before repeating handshakes with peers that do not know each other yet. It then doubles. */
const HANDSHAKE_BACKOFF_MS = 5
/** Maximum time that a new member delays caching because some of its peers do not know each other yet. */
const HANDSHAKE_TIMEOUT_MS = 3_000
/**
 * How often to retry a peer that is missing from the member list. A peer's cache messages can arrive shortly
 * before it is listed, or after it has exited.
 */
const MEMBER_LOOKUPS_MAX = 100
/** The time that these lookups take in total, for a handshake and for other requests. */
const HELLO_LOOKUP_TIMEOUT_MS = 1_000
const NOTIFY_LOOKUP_TIMEOUT_MS = 2_000
/** Maximum dead members that are remembered, so that they can be sent the deletes that they missed. */
const DEAD_PEERS_MAX = 1_024
/** Maximum peer processes for which the sequence number of the last delete or write is remembered. */
const TRACKED_SENDERS_MAX = 4_096

/** A request that only tests whether a member answers: it renews load 0, which never exists. */
const PING: CacheRequest = { ask: 'loading', token: 0 }
const NO_MEMBERS: ReadonlySet<string> = new Set()

/** What {@link Peers} needs of its cache. */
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

/** A member's handshake reply: the members that it knows, and whether it is caching. */
interface HandshakeReply {
  names: ReadonlySet<string>
  isSettled: boolean
}

/**
 * Tracks the members that have this cache (the peers), and which of them owns each key.
 *
 * A new member announces itself to all others in a handshake before it caches, owns keys or deletes, so that
 * every member knows where to send invalidations.
 *
 * Members that started separately may hold values that the other side has deleted. When they meet, both clear
 * their caches, and the one that knew fewer members repeats its handshakes. A new member that sees both sides
 * waits until they have met.
 */
export class Peers {
  /** The other members with this cache: name to process instance id. */
  readonly instances: Map<string, string> = new Map()
  /** Peers that have been sent all the values of their keys since their last handshake. */
  readonly handedOver: Set<string> = new Set()
  /** The name of this member. */
  readonly me: string
  /**
   * Resolves when the handshakes with all visible members are complete, or this member has stopped. Replaced
   * when members join.
   */
  settled: Promise<void>
  isSettled = false
  /** The last reported block of this member that made it reset, or that preceded this cache. */
  #episode: number
  readonly roundTrips: RoundTrips
  readonly #cluster: CacheCluster
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #clock: Clock
  readonly #host: PeersHost
  /** The members that have started caching. The ring omits some of them until the handshakes are complete. */
  readonly #owners = new Set<string>()
  readonly #ring = new HashRing()
  readonly #view: Responsiveness
  readonly #skipped: SkippedMembers
  readonly #blocked: BlockProbe
  readonly #deadPeers = new BoundedMap<string, { run: string; at: number }>(DEAD_PEERS_MAX)
  /**
   * By peer: when its oldest overdue request was first sent. If the peer is declared dead, it has missed the
   * deletes since then, however long the failure detector took.
   */
  readonly #unansweredSince = new Map<string, number>()
  /** By reconnected peer: since when it has missed deletes, until it has acknowledged them all. */
  readonly #missedSince = new Map<string, { readonly at: number }>()
  /** Members that have reconnected after a partition, and have not yet reported the deletes on their side. */
  readonly #reconnectedPeers = new Set<string>()
  /** Reconnected members whose report is late. Reads no longer wait for it, but skip the earlier values. */
  readonly #lateReporters = new Set<string>()
  /** Callers that wait until `isSynced` is true. */
  readonly #syncWaiters: (() => void)[] = []
  /** Peers that were already caching when this member joined, and so may hold values of its keys. */
  readonly #formerOwners = new Set<string>()
  /**
   * How many peers this member had before it restarted its handshakes; undefined once they are complete.
   * Members that were not among those peers may have missed its earlier deletes.
   */
  #peersBeforeReset: number | undefined
  /**
   * Whether a cluster-wide clear is due, after meeting members that started separately. Each of them clears
   * its cache on meeting this member, but can then copy stale values from a member that has not cleared yet.
   */
  #mustClearCluster = false
  /** Whether the handshakes in progress must start over, for example because this process was paused. */
  #mustRestartHandshakes = false
  /** Members whose handshake is in progress or due. */
  readonly #pendingHandshakes = new Set<string>()
  readonly #feed: PeerFeed
  /** The names of all live members, with or without this cache; undefined after they have changed. */
  #cachedRoster: Roster | undefined
  readonly #stopFollowing: () => void
  #hasEnded = false
  #lastSequence = 0
  /** The highest sequence number of a delete or write received from each peer process. */
  readonly #lastSequenceByPeer = new BoundedMap<string, number>(TRACKED_SENDERS_MAX)

  constructor(cluster: CacheCluster, space: Namespace, clock: Clock, host: PeersHost) {
    this.#cluster = cluster
    this.#space = space
    this.#inbound = new Inbound(space)
    this.#clock = clock
    this.#host = host
    this.me = cluster.self.name
    this.roundTrips = roundTripsOf(cluster)
    this.#view = responsivenessOf(cluster)
    this.#episode = this.#view.ownEpisode()
    // A member that was skipped in the handshakes starts one itself, unless its report was outdated.
    this.#skipped = new SkippedMembers(this.#view, clock, this.instances, (name) =>
      this.#startHandshake(name),
    )
    this.#blocked = new BlockProbe(space, this.roundTrips, (name, timeoutMs) =>
      this.request(name, PING, timeoutMs),
    )
    this.#feed = peerFeedOf(cluster)
    this.#stopFollowing = this.#feed.follow({
      up: (member) => this.#handleUp(member),
      down: (member, mayReturn) => this.#handleDown(member, mayReturn),
    })
    this.settled = this.#startHandshakes()
  }

  /**
   * Starts handshakes with members that have joined or reconnected, but whose events are still queued.
   * Returns the promise `settled`, which then includes those handshakes.
   */
  catchUp(): Promise<void> {
    if (!this.#hasEnded) this.#feed.catchUp()
    return this.settled
  }

  #handleUp({ name, id }: Member): void {
    this.#handleListChange(name)
    const before = this.instances.get(name)
    if (before !== undefined && before !== id) this.removePeer(name, before)
    const died = this.#deadPeers.get(name)
    this.#deadPeers.delete(name)
    if (died?.run === id) void this.#handleRevived(name, died)
    else this.#startHandshake(name)
  }

  #handleDown({ name, id }: Member, mayReturn: boolean): void {
    this.#handleListChange(name)
    const at = this.#missedSince.get(name)?.at ?? this.#unansweredSince.get(name) ?? this.#clock.now()
    if (mayReturn && this.instances.get(name) === id) this.#deadPeers.set(name, { run: id, at })
    this.removePeer(name, id)
  }

  #handleListChange(name: string): void {
    this.#cachedRoster = undefined
    this.#blocked.forget(name)
  }

  /** Whether the handshakes are complete, and all reconnected members have reported their deletes. */
  get isSynced(): boolean {
    return this.isSettled && this.#reconnectedPeers.size === 0
  }

  /** Resolves when `isSynced` is true. */
  untilSynced(): Promise<void> {
    return new Promise((resolve) => {
      this.#syncWaiters.push(resolve)
      this.#wakeIfSynced()
    })
  }

  #wakeIfSynced(): void {
    if (this.isSynced) for (const resolve of this.#syncWaiters.splice(0)) resolve()
  }

  /** Whether any handshake that this member has started is unanswered. */
  get hasPendingHandshakes(): boolean {
    return this.#pendingHandshakes.size > 0
  }

  /** The names of the members whose first handshake with this member is still pending. */
  get membersAwaitingHandshake(): string[] {
    return [...this.#pendingHandshakes].filter((name) => !this.instances.has(name))
  }

  /**
   * Whether a member must not be served values yet, because its handshake is pending. If the two members
   * started separately, this one must first drop the values that the other has deleted.
   */
  awaitsHandshake(name: string): boolean {
    return this.isSettled && this.#pendingHandshakes.has(name) && !this.instances.has(name)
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
    return { puts, episode: this.#skipped.lastResetOf(name) }
  }

  /** Whether values were sent before this member's last reset, so that it may have missed their deletes. */
  areOutdated({ episode = 0 }: Puts): boolean {
    return episode < this.#episode
  }

  /** Whether a peer is skipped, because it reports a blocked event loop. */
  isSkipped(name: string): boolean {
    return this.#isSkipped(name, this.instances.get(name))
  }

  #isSkipped(name: string, run: string | undefined, minMs?: number): boolean {
    if (!this.#skipped.has(name, run, minMs)) return false
    // The report may date from before a pause of this process.
    this.#host.checkForPause()
    return this.#skipped.has(name, run, minMs)
  }

  /** Sends a request to a member. Rejects as `cluster.request` does. */
  async request(name: string, request: CacheRequest, timeoutMs: number): Promise<Reply> {
    // These two go to every member, even if the cache is never used.
    const isHandshake = request.ask === 'hello' || request.ask === 'here'
    const options = isHandshake ? connectionless({ timeoutMs }) : { timeoutMs }
    const reply = await this.#space.request(name, TOPIC, toBytes(request), options)
    return this.#inbound.decode(() => readReply(reply))
  }

  /** Counts that the cache continues without the answer of a member. */
  recordFallback(name?: string): void {
    fallbacksOf(this.#cluster).record('cache', name)
  }

  /** How long after a partition has healed some peers may still lack the other side's deletes. */
  get healingMs(): number {
    return this.roundTrips.timeoutMs(RESEND_DELAY_MS)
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
    return this.#view.isOverdue('cache', name) || this.#reportsBlock(name)
  }

  /** As `isSkipped`, for choices that need not be safe. It never restarts the handshakes. */
  #reportsBlock(name: string): boolean {
    return this.#skipped.has(name, this.instances.get(name))
  }

  /** The owner of a key if this member, skipped members and those in `without` were removed from the ring. */
  nextOwner(key: string, without: ReadonlySet<string> = NO_MEMBERS): string | undefined {
    for (const name of this.#ring.owners(key, 2 + without.size + this.#skipped.size)) {
      if (name !== this.me && !without.has(name) && !this.#reportsBlock(name)) return name
    }
    return undefined
  }

  /** Whether a member owns a share of the keys. */
  isOnRing(name: string): boolean {
    return this.#ring.has(name)
  }

  /** Starts a handshake with every member that is not known to have this cache. */
  meetAll(): void {
    for (const { name } of this.#cluster.members()) this.#startHandshake(name)
  }

  /** The member that owned the key before this one joined the ring. */
  formerOwner(key: string): string | undefined {
    const next = this.nextOwner(key)
    return next !== undefined && this.#formerOwners.has(next) && !this.#isAvoided(next) ? next : undefined
  }

  forgetFormerOwner(name: string): void {
    this.#formerOwners.delete(name)
  }

  /**
   * Handles a failed request: skips the member until it answers again, or removes it if it does not have this
   * cache.
   */
  handleRequestFailure(name: string, error: unknown): void {
    const code = codeOf(error)
    if (code === 'ERR_HEARSAY_NO_ANSWER') this.removePeer(name)
    if (code === 'ERR_HEARSAY_TIMEOUT' || code === 'ERR_HEARSAY_BUSY') this.recordFallback(name)
    if (code !== 'ERR_HEARSAY_TIMEOUT' && code !== 'ERR_HEARSAY_UNKNOWN_MEMBER') return
    const run = this.instances.get(name)
    // Members that disagree on an owner repeat its loads, so return to it with its first answer.
    if (run !== undefined) this.#view.markOverdue('cache', name, () => this.#tryNotify(name, run, PING))
  }

  /**
   * Clears the cache and repeats all handshakes. Until they complete, some members may not send invalidations
   * here. `episode` is the reported block that causes this, if any.
   */
  restartHandshakes(episode: number = this.#episode): void {
    this.#episode = episode
    this.#ignoreReports()
    this.#host.closed()
    this.#mustRestartHandshakes = true
    if (!this.isSettled) return
    this.isSettled = false
    this.#peersBeforeReset = this.instances.size
    this.settled = this.#startHandshakes()
  }

  #ignoreReports(): void {
    this.#skipped.ignoreReportsFor(this.roundTrips.timeoutMs(IGNORE_REPORTS_MS, { trips: 2 }))
  }

  /**
   * Called for each request from a peer. If a probe has found the peer blocked, starts a new handshake with it.
   * The peer has evidently not noticed a pause, so it will not start one itself.
   */
  markResponsive(name: string): void {
    if (!this.#blocked.has(name)) return
    this.#blocked.forget(name)
    this.#startHandshake(name)
  }

  /**
   * Removes a peer that has exited or closed the cache, unless its name now belongs to a process other than
   * `run`.
   */
  removePeer(name: string, run: string | undefined = this.instances.get(name)): void {
    if (this.instances.get(name) !== run) return
    this.instances.delete(name)
    this.#reconnectedPeers.delete(name)
    this.#formerOwners.delete(name)
    this.handedOver.delete(name)
    this.#abandonReport(name)
    this.#unansweredSince.delete(name)
    this.#missedSince.delete(name)
    this.#owners.delete(name)
    this.#ring.remove(name)
    this.#wakeIfSynced()
  }

  /** Answers a member's handshake. */
  handleHello(
    name: string,
    { run, isSettled, others, digests, episode, isRepeat }: CacheRequest & { ask: 'hello' },
  ): Reply {
    const isNew = this.instances.get(name) !== run
    const names = this.#roster.pack(this.instances.keys(), digests)
    const reply = { is: 'known' as const, ...names, ...this.#introduction() }
    this.#addPeer(name, run)
    this.#skipped.recordReset(run, episode)
    // The handshake of a resumed peer can overtake the event of its return, which exchanges the missed deletes.
    const isReturning = isNew && isRepeat === true && this.#deadPeers.has(name)
    if (isReturning) this.#hideUntilReport(name)
    if (isSettled) this.#mergeWith(name, isNew && !isReturning, others)
    return reply
  }

  /** Called when a member announces that it has started caching. */
  arrived(name: string, run: string): void {
    this.#addPeer(name, run)
    this.#addToRing(name)
    this.#host.arrived(name)
  }

  get #roster(): Roster {
    this.#cachedRoster ??= new Roster(new Set([this.me, ...this.#feed.names()]))
    return this.#cachedRoster
  }

  #introduction(): Introduction {
    const others = this.#peersBeforeReset ?? this.instances.size
    return {
      run: this.#cluster.self.id,
      isSettled: this.isSettled || this.#peersBeforeReset !== undefined,
      others,
      episode: this.#episode,
    }
  }

  /**
   * Handles a handshake with a member that was already caching. If the two did not know each other, they have
   * missed each other's deletes, so both clear their caches. The one that knew fewer peers must also meet the
   * other's peers before it caches again.
   */
  #mergeWith(name: string, isNew: boolean, others: number): void {
    if (isNew && this.isSettled) {
      if (others > 0 && others >= this.instances.size - 1) {
        this.#mustClearCluster = true
        this.restartHandshakes()
      } else this.#host.forgetAll()
    }
    this.#addToRing(name)
  }

  /** Called when a reconnected member has reported all deletes from its side of the partition. */
  handleDeletesReported(name: string, { run, episode }: CacheRequest & { ask: 'missed' }): Reply {
    // The member may have reset without a handshake, while it considered this one dead.
    this.#skipped.recordReset(run, episode)
    const wasLost = this.#acceptReport(name) || this.#deadPeers.has(name)
    // It may also have started caching, which it announces only to members that it considers live.
    if (!wasLost && this.instances.get(name) === run) this.#addToRing(name)
    this.#wakeIfSynced()
    return wasLost ? { is: 'done' } : { is: 'neverLost', isComplete: !this.#missedSince.has(name) }
  }

  /** Records that a member has reported its deletes. Returns whether that report was awaited. */
  #acceptReport(name: string): boolean {
    const wasLate = this.#lateReporters.delete(name)
    if (wasLate && this.#lateReporters.size === 0) this.#host.endHiding(true)
    return this.#reconnectedPeers.delete(name) || wasLate
  }

  /** Whether values are hidden until a late report of deletes arrives. */
  get hidesValues(): boolean {
    return this.#lateReporters.size > 0
  }

  #hideUntilReport(name: string): void {
    this.#lateReporters.add(name)
    this.#host.hideValues()
  }

  #abandonReport(name: string): void {
    if (this.#lateReporters.delete(name)) this.#host.endHiding(false)
  }

  end(): void {
    this.#hasEnded = true
    this.#skipped.end()
    this.#stopFollowing()
  }

  #addPeer(name: string, run: string): void {
    this.instances.set(name, run)
    this.handedOver.delete(name)
    // A peer's message can arrive before the event of its return, which must still send the missed deletes.
    if (this.#deadPeers.get(name)?.run !== run) this.#deadPeers.delete(name)
    this.#blocked.forget(name)
  }

  #addToRing(name: string): void {
    this.#owners.add(name)
    if (!this.#ring.has(name)) this.#ring.add({ name })
  }

  #startHandshakes(): Promise<void> {
    return this.#handshakeAll().catch((error) => {
      // The member has stopped. Waiting calls reject on their own.
      if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
    })
  }

  async #handshakeAll(): Promise<void> {
    await untilReady(this.#cluster)
    this.#ignoreReports()
    const handshakes = new Map<string, HandshakeReply | undefined>()
    const unmerged = new Set<string>()
    const disputed = new Set<string>()
    this.#mustRestartHandshakes = true
    const backoff = new Backoff(HANDSHAKE_BACKOFF_MS)
    let waitedMs = 0
    while (!this.#hasEnded) {
      if (this.#mustRestartHandshakes) {
        this.#mustRestartHandshakes = false
        handshakes.clear()
        // Include `instances`, because a peer's handshake can arrive before its member record.
        const names = [...this.#cluster.members().map(({ name }) => name), ...this.instances.keys()]
        for (const name of names) if (name !== this.me) this.#pendingHandshakes.add(name)
      }
      if (this.#pendingHandshakes.size === 0) {
        const timeoutMs = this.roundTrips.timeoutMs(HANDSHAKE_TIMEOUT_MS)
        if (unmerged.size === 0 || waitedMs >= timeoutMs) {
          for (const name of unmerged) this.recordFallback(name)
          if (!this.#mustClearCluster) break
          this.#mustClearCluster = false
          await this.#host.clearAll()
          continue
        }
        const pauseMs = Math.min(backoff.next(), timeoutMs - waitedMs)
        await this.#clock.pause(pauseMs)
        waitedMs += pauseMs
        for (const name of unmerged) if (this.instances.has(name)) this.#pendingHandshakes.add(name)
      }
      unmerged.clear()
      for (const name of disputed) this.#pendingHandshakes.add(name)
      disputed.clear()
      // Each handshake reply lists its sender's peers, so two members that join concurrently discover each
      // other.
      await Promise.all(
        [...this.#pendingHandshakes].map((name) => this.#handshakeWith(name, handshakes, unmerged)),
      )
      for (const [witness, reply] of handshakes) {
        for (const name of reply?.names ?? []) {
          if (name === this.me) continue
          if (!handshakes.has(name)) this.#pendingHandshakes.add(name)
          else if (this.instances.has(witness) && this.#isPresumedDead(name)) {
            // The peer `witness` still uses a member that this one considers dead. If that member is alive,
            // `witness` could read deleted values from it. Repeat both handshakes until the two views agree.
            disputed.add(name)
            unmerged.add(witness)
          }
        }
      }
    }
    if (this.#hasEnded) return
    for (const name of this.#owners) this.#addToRing(name)
    this.isSettled = true
    this.#peersBeforeReset = undefined
    this.#host.opened()
    this.#addToRing(this.me)
    this.#wakeIfSynced()
    const run = this.#cluster.self.id
    for (const [name, peerRun] of this.instances) void this.#tryNotify(name, peerRun, { ask: 'here', run })
  }

  /**
   * Completes a handshake, and detects pairs of peers that do not know each other. Neither peer of a pair
   * owns keys until they do. The one that knows fewer members is added to `unmerged` for another handshake,
   * because it will learn of the other first.
   */
  async #handshakeWith(
    name: string,
    handshakes: Map<string, HandshakeReply | undefined>,
    unmerged: Set<string>,
  ): Promise<void> {
    const one = await this.#sendHello(name)
    this.#pendingHandshakes.delete(name)
    handshakes.set(name, one)
    if (one === undefined) return
    for (const [otherName, other] of handshakes) {
      if (other === undefined || other === one || !this.instances.has(otherName)) continue
      if (!(one.isSettled || other.isSettled) || one.names.has(otherName) || other.names.has(name)) continue
      this.#ring.remove(name)
      this.#ring.remove(otherName)
      unmerged.add(one.names.size < other.names.size ? name : otherName)
    }
  }

  /** Whether a member is missing from the peers because this one considers it dead. */
  #isPresumedDead(name: string): boolean {
    return !this.instances.has(name) && this.#cluster.member(name)?.liveness === 'dead'
  }

  /**
   * Retries a handshake until the member answers. Resolves with undefined if the member does not have this
   * cache, is gone or has a blocked event loop.
   */
  async #sendHello(name: string): Promise<HandshakeReply | undefined> {
    for (let [turn, lanMs] = [0, HELLO_TIMEOUT_MS]; !this.#hasEnded && !this.#blocked.has(name); turn++) {
      try {
        const member = this.#cluster.member(name)
        if (member === undefined && turn < MEMBER_LOOKUPS_MAX) {
          await this.#pauseBeforeLookup(HELLO_LOOKUP_TIMEOUT_MS)
          continue
        }
        if (member === undefined || member.liveness === 'dead' || member.liveness === 'left') return undefined
        if (this.#isSkipped(name, member.id, this.instances.has(name) ? 0 : FIRST_HELLO_SKIP_MS)) {
          this.recordFallback(name)
          return undefined
        }
        const timeoutMs = this.roundTrips.timeoutMs(lanMs, { member: name, trips: 5 })
        const roster = this.#roster
        const isRepeat = this.instances.get(name) === member.id
        const hello = { ask: 'hello' as const, digests: roster.digests, isRepeat, ...this.#introduction() }
        const reply = await this.#skipped.unlessSkipped(name, this.request(name, hello, timeoutMs))
        if (reply === undefined) continue
        if (reply.is !== 'known') return undefined
        const names = new Set(this.#inbound.decode(() => roster.unpack(reply)))
        // The peer is not new if its own handshake arrived meanwhile, which has already cleared this cache.
        const isNew = this.instances.get(name) !== reply.run
        this.#addPeer(name, reply.run)
        this.#skipped.recordReset(reply.run, reply.episode)
        if (reply.isSettled) {
          this.#formerOwners.add(name)
          this.#mergeWith(name, isNew, reply.others)
        }
        return { names, isSettled: reply.isSettled }
      } catch (error) {
        const code = codeOf(error)
        if (code === 'ERR_HEARSAY_NO_ANSWER' || code === 'ERR_HEARSAY_STOPPED') return undefined
        if (code !== 'ERR_HEARSAY_TIMEOUT') await this.#clock.pause(50)
        else if (!(await this.#hasUnreportedBlock(name))) lanMs = HELLO_RETRY_TIMEOUT_MS
      }
    }
    return undefined
  }

  /**
   * Starts a handshake with a member that is not a known peer, in case both opened the cache while alone.
   * Deletes wait for the handshake, so that they reach that member too.
   */
  #startHandshake(name: string): void {
    if (this.#hasEnded || name === this.me || this.instances.has(name) || this.#pendingHandshakes.has(name))
      return
    this.#pendingHandshakes.add(name)
    // While the initial handshakes are running, `#handshakeAll` picks up the pending member.
    if (!this.isSettled) return
    const handshake = this.#sendHello(name).then((reply) => {
      this.#pendingHandshakes.delete(name)
      for (const other of reply?.names ?? []) this.#startHandshake(other)
    })
    this.settled = Promise.all([this.settled, handshake]).then(() => {})
  }

  /** Exchanges missed deletes with a member that has reconnected after a partition. `get` waits for this. */
  async #handleRevived(name: string, died: { run: string; at: number }): Promise<void> {
    const { run } = died
    this.#addPeer(name, run)
    this.#skipped.review()
    this.#reconnectedPeers.add(name)
    this.#clock.after(this.roundTrips.timeoutMs(MISSED_DELETES_TIMEOUT_MS, { member: name }), () => {
      if (this.#reconnectedPeers.delete(name)) {
        this.recordFallback(name)
        this.#hideUntilReport(name)
      }
      this.#wakeIfSynced()
    })
    const missed = [...parts(this.#host.deletedSince(died.at))]
    this.#missedSince.set(name, died)
    let acknowledged = 0
    for (const [i, { drop }] of missed.entries()) {
      const isLast = i === missed.length - 1
      const send = (): Promise<Reply | undefined> =>
        this.#tryNotify(name, run, { ask: 'missed', drop, isLast, episode: this.#episode, ...this.stamp() })
      let reply = await send()
      // A blocked peer needs no deletes, but its answer releases the hidden values.
      while (reply === undefined && this.isSkipped(name)) {
        while (this.isSkipped(name)) await this.#clock.pause(RESUME_CHECK_INTERVAL_MS)
        if (this.#hasEnded || this.#missedSince.get(name) !== died) return
        reply = await send()
      }
      if (reply !== undefined && ++acknowledged === missed.length && this.#missedSince.get(name) === died)
        this.#missedSince.delete(name)
      if (reply?.is !== 'neverLost') continue
      if (!reply.isComplete) this.#abandonReport(name)
      this.#acceptReport(name)
    }
    this.#wakeIfSynced()
    if (this.instances.get(name) === run) this.#addToRing(name)
    this.#clock.after(this.healingMs, () => {
      this.#abandonReport(name)
      for (const { drop } of missed)
        void this.#tryNotify(name, run, { ask: 'drop', drop, puts: [], isFirst: false, ...this.stamp() })
    })
    this.#clock.after(TRANSFER_DELAY_MS, () => {
      if (this.instances.get(name) === run) this.#host.arrived(name)
    })
  }

  /**
   * Retries a request until the member answers. Resolves with undefined if the member is gone or blocked.
   * Rejects if the message is too long, or with `ERR_HEARSAY_STOPPED` if this member has stopped.
   */
  async notify(name: string, run: string, request: CacheRequest): Promise<Reply | undefined> {
    const sentAt = this.#clock.now()
    const waitForReply = this.#keepOpen(name, request)
    for (let [timeouts, unknown] = [0, 0]; this.instances.get(name) === run; ) {
      if (this.#isSkipped(name, run)) {
        this.#recordUnanswered(name, sentAt)
        this.recordFallback(name)
        break
      }
      try {
        // Each wait allows more round trips, because a large value takes long to cross a slow link.
        const trips = Math.min(4 ** timeouts, NOTIFY_TRIPS_MAX)
        const timeoutMs = this.roundTrips.timeoutMs(NOTIFY_TIMEOUT_MS, { member: name, trips })
        const reply = await waitForReply(timeoutMs)
        this.#unansweredSince.delete(name)
        return reply
      } catch (error) {
        const code = codeOf(error)
        if (code === 'ERR_HEARSAY_STOPPED' || code === 'ERR_HEARSAY_VALUE') throw error
        this.#recordUnanswered(name, sentAt)
        // Once this cache is closed, no event reports exits, so an unknown member counts as gone immediately.
        const isGone =
          code === 'ERR_HEARSAY_NO_ANSWER' ||
          (code === 'ERR_HEARSAY_UNKNOWN_MEMBER' && (this.#hasEnded || ++unknown >= MEMBER_LOOKUPS_MAX))
        if (isGone) this.removePeer(name, run)
        // Unlike a timeout, "unknown" and "busy" fail immediately, so pause before the retry.
        else if (code !== 'ERR_HEARSAY_TIMEOUT') await this.#pauseBeforeLookup(NOTIFY_LOOKUP_TIMEOUT_MS)
        else if (++timeouts >= TIMEOUTS_BEFORE_BLOCK_CHECK && (await this.#hasUnreportedBlock(name))) {
          this.recordFallback(name)
          this.removePeer(name, run)
        }
      }
    }
    return undefined
  }

  #recordUnanswered(name: string, sentAt: number): void {
    if (this.instances.has(name))
      this.#unansweredSince.set(name, Math.min(sentAt, this.#unansweredSince.get(name) ?? sentAt))
  }

  async #hasUnreportedBlock(name: string): Promise<boolean> {
    return !this.#skipped.willSkip(name) && this.#blocked.checkIfBlocked(name)
  }

  /**
   * Returns a function that waits for the reply to a request, and sends the request unless it is still open.
   * A second request would discard the late reply to the first, and erase the values that it has stored.
   */
  #keepOpen(name: string, request: CacheRequest): (timeoutMs: number) => Promise<Reply> {
    const openMs = this.roundTrips.timeoutMs(NOTIFY_OPEN_MS, { member: name, trips: NOTIFY_TRIPS_MAX })
    let open: Promise<Reply> | undefined
    return async (timeoutMs) => {
      open ??= this.request(name, request, openMs).catch((error) => {
        open = undefined
        throw error
      })
      const reply = await this.#skipped.unlessSkipped(name, this.#clock.within(open, timeoutMs))
      if (reply === undefined) throw new HearsayError('ERR_HEARSAY_TIMEOUT', `${name} has not answered yet`)
      return reply
    }
  }

  #pauseBeforeLookup(totalLanMs: number): Promise<void> {
    return this.#clock.pause(this.roundTrips.timeoutMs(totalLanMs) / MEMBER_LOOKUPS_MAX)
  }

  #tryNotify(name: string, run: string, request: CacheRequest): Promise<Reply | undefined> {
    return this.notify(name, run, request).catch(() => undefined)
  }
}
