import { untilReady } from '../any-cluster.ts'
import { Backoff } from '../common/backoff.ts'
import type { Clock } from '../common/clock.ts'
import { isLive } from '../common/member.ts'
import { classifyFailure } from '../common/peer-failure.ts'
import type { Ownership } from './ownership.ts'
import type { PeersHost, PeerTable } from './peer-table.ts'
import type { Repair } from './repair.ts'
import { MEMBER_LOOKUPS_MAX, type PeerRequests } from './requests.ts'
import type { CacheCluster } from './types.ts'
import type { CacheRequest, Introduction, Reply } from './wire.ts'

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
/** How long a handshake retries a peer that is missing from the member list. */
const HELLO_LOOKUP_TIMEOUT_MS = 1_000

/** A member's handshake reply: the members that it knows, and whether it is caching. */
interface HandshakeReply {
  names: ReadonlySet<string>
  isSettled: boolean
}

/** What a member has learned from its rounds of handshakes. */
interface Survey {
  /** The last reply of each member; undefined if it gave none. */
  replies: Map<string, HandshakeReply | undefined>
  /** Peers whose view of the members conflicted with another view in the last round. */
  unmerged: Set<string>
  /** Members that a peer still uses, although this member considers them dead. */
  disputed: Set<string>
}

/**
 * A new member announces itself to all others in a handshake before it caches, owns keys or deletes, so that
 * every member knows where to send invalidations.
 *
 * Members that started separately may hold values that the other side has deleted. When they meet, both clear
 * their caches, and the one that knew fewer members repeats its handshakes. A new member that sees both sides
 * waits until they have met.
 */
export class Handshakes {
  readonly #peers: PeerTable
  readonly #ownership: Ownership
  readonly #requests: PeerRequests
  readonly #repair: Repair
  readonly #cluster: CacheCluster
  readonly #clock: Clock
  readonly #host: PeersHost
  /**
   * Resolves when the handshakes with all visible members are complete, or this member has stopped. Replaced
   * when members join.
   */
  settled: Promise<void>
  isSettled = false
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

  constructor(
    peers: PeerTable,
    ownership: Ownership,
    requests: PeerRequests,
    repair: Repair,
    cluster: CacheCluster,
    clock: Clock,
    host: PeersHost,
  ) {
    this.#peers = peers
    this.#ownership = ownership
    this.#requests = requests
    this.#repair = repair
    this.#cluster = cluster
    this.#clock = clock
    this.#host = host
    this.settled = this.#startHandshakes()
  }

  /** Whether any handshake that this member has started is unanswered. */
  get hasPendingHandshakes(): boolean {
    return this.#pendingHandshakes.size > 0
  }

  /** The names of the members whose first handshake with this member is still pending. */
  get membersAwaitingHandshake(): string[] {
    return [...this.#pendingHandshakes].filter((name) => !this.#peers.instances.has(name))
  }

  /**
   * Whether a member must not be served values yet, because its handshake is pending. If the two members
   * started separately, this one must first drop the values that the other has deleted.
   */
  awaitsHandshake(name: string): boolean {
    return this.isSettled && this.#pendingHandshakes.has(name) && !this.#peers.instances.has(name)
  }

  /** Starts a handshake with every member that is not known to have this cache. */
  meetAll(): void {
    for (const { name } of this.#cluster.members()) this.startHandshake(name)
  }

  /**
   * Clears the cache and repeats all handshakes. Until they complete, some members may not send invalidations
   * here. `episode` is the reported block that causes this, if any.
   */
  restartHandshakes(episode: number = this.#peers.episode): void {
    this.#peers.episode = episode
    this.#ignoreReports()
    this.#host.closed()
    this.#mustRestartHandshakes = true
    if (!this.isSettled) return
    this.isSettled = false
    this.#peersBeforeReset = this.#peers.instances.size
    this.settled = this.#startHandshakes()
  }

  #ignoreReports(): void {
    this.#peers.skipped.ignoreReportsFor(this.#peers.roundTrips.timeoutMs(IGNORE_REPORTS_MS, { trips: 2 }))
  }

  /**
   * Called for each request from a peer. If a probe has found the peer blocked, starts a new handshake with it.
   * The peer has evidently not noticed a pause, so it will not start one itself.
   */
  markResponsive(name: string): void {
    if (!this.#requests.blocked.has(name)) return
    this.#requests.blocked.forget(name)
    this.startHandshake(name)
  }

  /** Answers a member's handshake. */
  handleHello(
    name: string,
    { run, isSettled, others, digests, episode, isRepeat }: CacheRequest & { ask: 'hello' },
  ): Reply {
    const isNew = this.#peers.instances.get(name) !== run
    const names = this.#peers.nameSnapshot.pack(this.#peers.instances.keys(), digests)
    const reply = { is: 'known' as const, ...names, ...this.#introduction() }
    this.#peers.addPeer(name, run)
    this.#peers.skipped.recordReset(run, episode)
    // The handshake of a resumed peer can overtake the event of its return, which exchanges the missed deletes.
    const isReturning = isNew && isRepeat === true && this.#repair.isLost(name)
    if (isReturning) this.#repair.hideUntilReport(name)
    if (isSettled) this.#mergeWith(name, isNew && !isReturning, others)
    return reply
  }

  #introduction(): Introduction {
    const others = this.#peersBeforeReset ?? this.#peers.instances.size
    return {
      run: this.#cluster.self.id,
      isSettled: this.isSettled || this.#peersBeforeReset !== undefined,
      others,
      episode: this.#peers.episode,
    }
  }

  /**
   * Handles a handshake with a member that was already caching. If the two did not know each other, they have
   * missed each other's deletes, so both clear their caches. The one that knew fewer peers must also meet the
   * other's peers before it caches again.
   */
  #mergeWith(name: string, isNew: boolean, others: number): void {
    if (isNew && this.isSettled) {
      if (others > 0 && others >= this.#peers.instances.size - 1) {
        this.#mustClearCluster = true
        this.restartHandshakes()
      } else this.#host.forgetAll()
    }
    this.#ownership.addToRing(name)
  }

  #startHandshakes(): Promise<void> {
    return this.#handshakeAll().catch((error) => {
      // The member has stopped. Waiting calls reject on their own.
      if (classifyFailure(error) !== 'stopped') throw error
    })
  }

  async #handshakeAll(): Promise<void> {
    await untilReady(this.#cluster)
    this.#ignoreReports()
    const survey: Survey = { replies: new Map(), unmerged: new Set(), disputed: new Set() }
    this.#mustRestartHandshakes = true
    const backoff = new Backoff(HANDSHAKE_BACKOFF_MS)
    let waitedMs = 0
    while (!this.#peers.hasEnded) {
      if (this.#mustRestartHandshakes) this.#queueAllMembers(survey)
      if (this.hasPendingHandshakes) {
        await this.#runRound(survey)
        continue
      }
      const leftMs = this.#peers.roundTrips.timeoutMs(HANDSHAKE_TIMEOUT_MS) - waitedMs
      if (survey.unmerged.size > 0 && leftMs > 0) {
        const pauseMs = Math.min(backoff.next(), leftMs)
        waitedMs += pauseMs
        await this.#retryUnmerged(survey, pauseMs)
        continue
      }
      for (const name of survey.unmerged) this.#peers.recordFallback(name)
      if (!this.#mustClearCluster) return this.#startCaching()
      this.#mustClearCluster = false
      // Further handshakes can become due meanwhile.
      await this.#host.clearAll()
    }
  }

  #queueAllMembers({ replies }: Survey): void {
    this.#mustRestartHandshakes = false
    replies.clear()
    // Include `instances`, because a peer's handshake can arrive before its member record.
    const names = [...this.#cluster.members().map(({ name }) => name), ...this.#peers.instances.keys()]
    for (const name of names) if (name !== this.#peers.me) this.#pendingHandshakes.add(name)
  }

  /** Gives the unmerged peers time to meet, and then repeats their handshakes. */
  async #retryUnmerged(survey: Survey, pauseMs: number): Promise<void> {
    await this.#clock.pause(pauseMs)
    for (const name of survey.unmerged) if (this.#peers.instances.has(name)) this.#pendingHandshakes.add(name)
    await this.#runRound(survey)
  }

  /** Completes the pending handshakes, and queues those with the members that the replies reveal. */
  async #runRound({ replies, unmerged, disputed }: Survey): Promise<void> {
    unmerged.clear()
    for (const name of disputed) this.#pendingHandshakes.add(name)
    disputed.clear()
    await Promise.all(
      [...this.#pendingHandshakes].map((name) => this.#handshakeWith(name, replies, unmerged)),
    )
    // Each reply lists its sender's peers, so two members that join concurrently discover each other.
    for (const [witness, reply] of replies) {
      for (const name of reply?.names ?? []) {
        if (name === this.#peers.me) continue
        if (!replies.has(name)) this.#pendingHandshakes.add(name)
        else if (this.#peers.instances.has(witness) && this.#isPresumedDead(name)) {
          // If that member is alive, `witness` could read deleted values from it. Repeat both handshakes until
          // the two views agree.
          disputed.add(name)
          unmerged.add(witness)
        }
      }
    }
  }

  #startCaching(): void {
    this.#ownership.restoreSuspended()
    this.isSettled = true
    this.#peersBeforeReset = undefined
    this.#host.opened()
    this.#ownership.addToRing(this.#peers.me)
    this.#peers.wakeIfSynced()
    const run = this.#cluster.self.id
    for (const [name, peerRun] of this.#peers.instances)
      void this.#requests.tryNotify(name, peerRun, { ask: 'here', run })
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
      if (other === undefined || other === one || !this.#peers.instances.has(otherName)) continue
      if (!(one.isSettled || other.isSettled) || one.names.has(otherName) || other.names.has(name)) continue
      this.#ownership.suspend(name)
      this.#ownership.suspend(otherName)
      unmerged.add(one.names.size < other.names.size ? name : otherName)
    }
  }

  /** Whether a member is missing from the peers because this one considers it dead. */
  #isPresumedDead(name: string): boolean {
    return !this.#peers.instances.has(name) && this.#cluster.member(name)?.liveness === 'dead'
  }

  /**
   * Retries a handshake until the member answers. Resolves with undefined if the member does not have this
   * cache, is gone or has a blocked event loop.
   */
  async #sendHello(name: string): Promise<HandshakeReply | undefined> {
    for (
      let [turn, lanMs] = [0, HELLO_TIMEOUT_MS];
      !this.#peers.hasEnded && !this.#requests.blocked.has(name);
      turn++
    ) {
      try {
        const member = this.#cluster.member(name)
        if (member === undefined && turn < MEMBER_LOOKUPS_MAX) {
          await this.#requests.pauseBeforeLookup(HELLO_LOOKUP_TIMEOUT_MS)
          continue
        }
        if (member === undefined || !isLive(member)) return undefined
        if (
          this.#peers.isInstanceSkipped(
            name,
            member.id,
            this.#peers.instances.has(name) ? 0 : FIRST_HELLO_SKIP_MS,
          )
        ) {
          this.#peers.recordFallback(name)
          return undefined
        }
        const timeoutMs = this.#peers.roundTrips.timeoutMs(lanMs, { member: name, trips: 5 })
        const snapshot = this.#peers.nameSnapshot
        const isRepeat = this.#peers.instances.get(name) === member.id
        const hello = { ask: 'hello' as const, digests: snapshot.digests, isRepeat, ...this.#introduction() }
        const reply = await this.#peers.skipped.unlessSkipped(
          name,
          this.#requests.request(name, hello, timeoutMs),
        )
        if (reply === undefined) continue
        if (reply.is !== 'known') return undefined
        const names = new Set(this.#requests.inbound.decode(() => snapshot.unpack(reply)))
        // The peer is not new if its own handshake arrived meanwhile, which has already cleared this cache.
        const isNew = this.#peers.instances.get(name) !== reply.run
        this.#peers.addPeer(name, reply.run)
        this.#peers.skipped.recordReset(reply.run, reply.episode)
        if (reply.isSettled) {
          this.#ownership.formerOwners.add(name)
          this.#mergeWith(name, isNew, reply.others)
        }
        return { names, isSettled: reply.isSettled }
      } catch (error) {
        const failure = classifyFailure(error)
        if (failure === 'no-responder' || failure === 'stopped') return undefined
        if (failure !== 'timeout') await this.#clock.pause(50)
        else if (!(await this.#requests.hasUnreportedBlock(name))) lanMs = HELLO_RETRY_TIMEOUT_MS
      }
    }
    return undefined
  }

  /**
   * Starts a handshake with a member that is not a known peer, in case both opened the cache while alone.
   * Deletes wait for the handshake, so that they reach that member too.
   */
  startHandshake(name: string): void {
    if (
      this.#peers.hasEnded ||
      name === this.#peers.me ||
      this.#peers.instances.has(name) ||
      this.#pendingHandshakes.has(name)
    )
      return
    this.#pendingHandshakes.add(name)
    // While the initial handshakes are running, `#handshakeAll` picks up the pending member.
    if (!this.isSettled) return
    const handshake = this.#sendHello(name).then((reply) => {
      this.#pendingHandshakes.delete(name)
      for (const other of reply?.names ?? []) this.startHandshake(other)
    })
    this.settled = Promise.all([this.settled, handshake]).then(() => {})
  }
}
