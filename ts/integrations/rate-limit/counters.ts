// Rate limits keep one count per key without a quorum, so a count can be wrong while its owner changes or is
// unresponsive:
//
// - In a handover, the higher count wins, which can undo a concurrent reset or refund. A new owner ignores a
//   cached count if it knows of a later refund, so other refunds survive a rolling update.
// - If the previous owner is slow to report a count, hits are counted from 0 until the handover arrives, and
//   are then lost. Hits can also be lost if the new owner pauses, or if the key moves again meanwhile.
// - A hit whose request timed out can be lost. It can count twice instead if the client is already over its
//   limit, or if the limit is unknown. Its sender can also count it twice, until an owner answers again.
// - An unresponsive owner applies a reset when it resumes, which can erase the hits counted in between.

import { createHash } from 'node:crypto'
import { mayBePaused } from '../../addon/natives.ts'
import type { AnyCluster, ClusterSource } from '../../any-cluster.ts'
import { beforeLeaving } from '../../common/attached.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { attempt, HearsayError } from '../../common/errors.ts'
import type { Fallbacks } from '../../common/fallbacks.ts'
import { classifyFailure, isAbsent, isUnanswered } from '../../common/peer-failure.ts'
import { maySkip, type Responsiveness } from '../../common/responsiveness.ts'
import type { RoundTrips } from '../../common/round-trips.ts'
import { isAnything, isString } from '../../common/shapes.ts'
import { nextTurn, performance, sleep } from '../../common/timers.ts'
import { FirstUse } from '../../first-use.ts'
import { addProbe } from '../../health/probes.ts'
import { fallbacksOf, internalsOf, responsivenessOf, roundTripsOf } from '../../internals.ts'
import { peerFeedOf } from '../../members/peer-feed.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Namespace } from '../../namespace.ts'
import { shared } from '../common/shared.ts'
import { announceLimiter, COUNT_TOPIC } from './announce.ts'
import { type Count, type CountRequest, Counts, type Hit, mergeKnown } from './counts.ts'
import { InheritedCount } from './inherited-count.ts'
import { Owners } from './owners.ts'
import {
  checkTransferred,
  decodeRequest,
  handoverQuery,
  isCount,
  LIMITER_NAME_LENGTH_MAX,
  type TransferredCount,
} from './wire.ts'

const LEAVING_TOPIC = 'gone'
const CLEAR_TOPIC = 'clear'
const RESET_TOPIC = 'reset'
const TRANSFER_TOPIC = 'take'
/** How long a hit waits on a LAN for its key's owner, unless the caller sets a timeout. */
const OWNER_TIMEOUT_MS = 250
/** How long a server that has taken over a key waits for the key's previous owner to report its hit count. */
const FORMER_OWNER_TIMEOUT_MS = 100
const FETCHED = 'fetched'
const NO_LIMITER = Symbol('no limiter')
type FormerCount = Count | typeof NO_LIMITER | undefined
/** Maximum length of a rate limit key. A longer key is replaced by `HASHED_PREFIX` plus its hash. */
const KEY_LENGTH_MAX = 64
const HASHED_PREFIX = '#'
/** Timeout of one message that hands hit counts over to their new owner. */
const TRANSFER_TIMEOUT_MS = 1_000
/**
 * Timeout of the background report of hits that were counted locally. No client waits for it, and hits whose
 * request times out are not sent again, because they could count twice.
 */
const REPORT_TIMEOUT_MS = 10_000
/** Maximum number of counts in one transfer message. */
const TRANSFER_BATCH_MAX = 200
/** While searching for counts to hand over, how many keys are checked before yielding to the event loop. */
const SCAN_BATCH_SIZE = 1_000
/** How often a server with locally counted hits checks whether their owner responds again. */
const OWNER_CHECK_INTERVAL_MS = 250

/** How long `health()` reports `limiter-full` after an unexpired count was evicted. */
const EVICTION_WARNING_TTL_MS = 60_000

/**
 * Cluster-wide hit counts, by key.
 *
 * A key's owner on the hash ring holds its count. Other servers send their hits to the owner and cache its
 * response. When ownership changes, the former owner hands the count over; if it has died, the other servers
 * send their cached counts. While an owner is unresponsive, each server counts locally.
 */
export class Counters {
  readonly #selfName: string
  readonly #cluster: AnyCluster
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #owners: Owners
  readonly #roundTrips: RoundTrips
  readonly #fallbacks: Fallbacks
  readonly #view: Responsiveness
  readonly #counts = new Counts()
  /**
   * When this server started counting. During the first rate limit window after that, a key's previous owner
   * may have hits that this server lacks.
   */
  readonly #startedAt = performance.now()
  /**
   * By key: the request for the hit count of the key's previous owner, or `FETCHED` once it has completed.
   */
  readonly #formerCounts = new BoundedMap<string, Promise<InheritedCount> | typeof FETCHED>(0)
  /** By unresponsive owner: up to `keysMax` keys whose hits were counted locally instead. */
  readonly #unreported = new Map<string, Set<string>>()
  #transferring: Promise<void> | undefined
  #mustTransfer = false

  constructor(cluster: AnyCluster, space: string) {
    this.#selfName = cluster.self.name
    this.#cluster = cluster
    this.#space = cluster.namespace(space, { codec: 'json' })
    this.#inbound = new Inbound(this.#space)
    this.#roundTrips = roundTripsOf(cluster)
    this.#fallbacks = fallbacksOf(cluster)
    this.#view = responsivenessOf(cluster)
    this.#view.use('rateLimit')
    const ring = internalsOf(cluster).openRing?.() ?? cluster.ring()
    this.#owners = new Owners(cluster, ring, this.#view)
    // Called first, so that the handover after a join passes over a member that is still starting.
    const onAnnouncement = announceLimiter(
      cluster,
      this.#space,
      ring,
      this.#owners,
      () => void this.#transferCounts(),
    )
    ring.on('change', ({ removed }) => {
      for (const name of removed) this.#owners.forget(name)
      void this.#transferCounts()
    })
    this.#inbound.respond(COUNT_TOPIC, isAnything, (payload, { from }) => {
      const request = this.#inbound.decode(() => decodeRequest(payload))
      if (request.kind === 'announcement') {
        onAnnouncement(from)
        // A limiter that starts during a slow shutdown has missed the notice.
        if (this.#owners.isSelfLeaving) this.#announceLeaving()
        return true
      }
      // A new owner's first request can overtake its announcement, or its answer to the probe.
      if (this.#owners.confirm(from)) void this.#transferCounts()
      if (request.kind === 'handover') return this.#counts.handOver(request.key, this.#owners.isSelfLeaving)
      // While this member is leaving, forward each request to the key's next owner.
      return this.#owners.isSelfLeaving || this.#hasMoved(request.hit)
        ? this.#forward(request.hit)
        : this.#applyAsOwner(request.hit)
    })
    this.#inbound.respond(TRANSFER_TOPIC, isAnything, (batch, { from }) => this.#acceptTransfer(batch, from))
    this.#inbound.subscribe(LEAVING_TOPIC, isString, (id, { from }) => {
      // A partition can delay the notice until a new process has the name.
      if (peerFeedOf(cluster).isLive(from, id)) this.#owners.markLeaving(from)
    })
    this.#inbound.subscribe(CLEAR_TOPIC, isString, (prefix, { from }) => {
      if (from !== this.#selfName) this.#deletePrefix(prefix)
    })
    this.#inbound.subscribe(RESET_TOPIC, isString, (key, { from }) => {
      if (from !== this.#selfName) this.#counts.delete(key)
    })
    addProbe(cluster, () => {
      const { windows, blocks, at } = this.#counts.evicted
      if (performance.now() - at > EVICTION_WARNING_TTL_MS) return undefined
      return {
        code: 'limiter-full',
        detail: space,
        facts: { keysMax: this.keysMax, evicted: windows, blocks },
      }
    })
    beforeLeaving(cluster, (timeoutMs) => this.#leave(timeoutMs))
  }

  /** Maximum number of counts in this process. */
  get keysMax(): number {
    return this.#counts.max
  }

  set keysMax(max: number) {
    this.#counts.max = max
    this.#formerCounts.max = max
  }

  /** Deletes all counts whose keys start with `prefix`, on all servers. Never rejects. */
  async clear(prefix: string): Promise<void> {
    this.#deletePrefix(prefix)
    try {
      await this.#space.broadcast(CLEAR_TOPIC, prefix).reached()
    } catch {
      // The cluster has stopped, so this process counts locally.
    }
  }

  /**
   * Deletes the local counts with this prefix. All hashed keys are deleted too, because their prefixes are
   * unknown.
   */
  #deletePrefix(prefix: string): void {
    for (const key of this.#counts.keys()) {
      if (key.startsWith(prefix) || key.startsWith(HASHED_PREFIX)) this.#counts.delete(key)
    }
  }

  /**
   * Sends an operation to the server that owns the key, and resolves with the new count. For `reset`, it
   * resolves with the count before the reset.
   *
   * If the owner is unresponsive or the cluster has stopped, this server counts locally. If `requiresOwner`
   * is set, the call rejects instead.
   */
  async count(hit: Hit, timeoutMs: number | undefined, requiresOwner = false): Promise<Count> {
    const key =
      hit.key.length > KEY_LENGTH_MAX || !hit.key.isWellFormed()
        ? HASHED_PREFIX + createHash('sha256').update(hit.key).digest('base64url')
        : hit.key
    const limiter = hit.limiter?.slice(0, LIMITER_NAME_LENGTH_MAX) ?? ''
    return this.#requestCount({ ...hit, key, limiter, limit: hit.limit ?? 1 }, timeoutMs, requiresOwner)
  }

  #isUnresponsive(name: string, timeoutMs: number | undefined): boolean {
    return maySkip(this.#view.report(name), timeoutMs) || this.#view.isOverdue('rateLimit', name)
  }

  async #requestCount(
    hit: CountRequest,
    timeoutMs: number | undefined,
    requiresOwner = false,
  ): Promise<Count> {
    const { key } = hit
    // This lookup only serves to throw if the cluster has stopped.
    if (requiresOwner) this.#cluster.member(this.#selfName)
    for (const owner of this.#owners.candidates(key)) {
      if (owner === this.#selfName && !this.#owners.isSelfLeaving) return this.#applyAsOwner(hit, timeoutMs)
      if (owner === this.#selfName || this.#owners.lacksLimiter(owner)) continue
      const isUnresponsive = this.#isUnresponsive(owner, timeoutMs)
      if (this.#owners.isLeaving(owner) && (hit.isPassedOn || isUnresponsive)) continue
      if (isUnresponsive) {
        this.#fallbacks.record('rateLimit', owner)
        // An insurance limiter would reset only its own count.
        if (requiresOwner && hit.act === 'reset') this.#applyLocally(hit, true)
        if (requiresOwner) throw new HearsayError('ERR_HEARSAY_TIMEOUT', `${owner} is not responding`)
        this.#reportLater(owner, key)
        break
      }
      const request = this.#attachLocalCount(hit, owner)
      const sentAt = performance.now()
      try {
        const count = await this.#inbound.request(owner, COUNT_TOPIC, request, isCount, {
          // Even a near owner may first have to query the key's former owner, which can be any member.
          // That second exchange needs its own allowance for lost packets.
          timeoutMs: timeoutMs ?? this.#roundTrips.timeoutMs(OWNER_TIMEOUT_MS, { trips: 5 }),
        })
        const isAdditive = hit.act !== 'reset' && hit.act !== 'set'
        if (isAdditive && this.#counts.find(key)?.alone) this.#counts.mergeLate(key, count)
        else if (this.#mayCache(key, owner)) this.#counts.cache(key, count, owner, hit)
        return count
      } catch (error) {
        const { mayHaveRun } = error as HearsayError
        // A paused owner counts the hit when it resumes, so no other owner may count it too.
        const isLate = classifyFailure(error) === 'gone' && mayHaveRun && mayBePaused(this.#cluster, owner)
        const failure = isLate ? 'timeout' : classifyFailure(error)
        if (!mayHaveRun) this.#counts.markUnsent(key, (request.alone ?? 0) - (hit.alone ?? 0))
        if (failure === 'no-responder') this.#owners.deny(owner, sentAt)
        // The member has no limiter, has left or has died, so try the next candidate.
        if (isAbsent(failure)) continue
        if (failure !== 'stopped') this.#fallbacks.record('rateLimit', owner)
        if (requiresOwner && failure !== 'timeout') throw error
        if (failure !== 'timeout') break
        this.#view.markOverdue('rateLimit', owner)
        if (requiresOwner) throw error
        if (mayHaveRun) return this.#applyTimedOut(hit)
        this.#reportLater(owner, key)
        break
      }
    }
    return this.#applyLocally(hit, true)
  }

  /**
   * Whether a request must follow its key to a new owner. That owner keeps the higher of two counts, so a hit that
   * is counted here could be lost. Forwarded requests stay, so that none can circle.
   */
  #hasMoved({ key, isPassedOn }: CountRequest): boolean {
    const owner = isPassedOn ? undefined : this.#owners.newOwnerOf(key)
    // A hit that is counted in place of an unresponsive owner would reach it twice: also in the sender's count.
    return owner !== undefined && !this.#isUnresponsive(owner, undefined)
  }

  /** The forwarded request carries the count, so it need not wait for the handover. */
  #forward(
    request: CountRequest,
    timeoutMs = this.#roundTrips.timeoutMs(TRANSFER_TIMEOUT_MS),
  ): Promise<Count> {
    return this.#requestCount({ ...request, isPassedOn: true }, timeoutMs)
  }

  /** Adds this server's count to a request, unless the count came from `owner`. */
  #attachLocalCount(hit: CountRequest, owner: string): CountRequest {
    const local = this.#counts.find(hit.key)
    if (local === undefined || local.by === owner) return hit
    const { hits, leftMs, alone, revision, isCopy } = local
    this.#counts.markSent(hit.key, alone)
    if (this.#owners.isSelfLeaving) this.#counts.markForwarded(hit.key)
    // A forwarded request already carries the count and the unreported hits of its first sender.
    const known = mergeKnown(hit, { hits: hits - alone, leftMs, revision, isCopy })
    return { ...hit, known: { ...known, hits: known.hits + alone }, alone: alone + (hit.alone ?? 0) }
  }

  /**
   * Whether a response may replace the local count. If the key has moved to this server during the request, the
   * local count can have further hits, and must stay marked as this server's to be handed over later.
   */
  #mayCache(key: string, from: string): boolean {
    const owner = this.#owners.ownerOf(key)
    return owner === from || (owner !== this.#selfName && !this.#owners.isSelfLeaving)
  }

  /** Counts a hit locally that its owner may still process when it resumes. */
  #applyTimedOut(hit: CountRequest): Count {
    const unreported = (): number => this.#counts.find(hit.key)?.alone ?? 0
    const before = unreported()
    const count = this.#applyLocally(hit, true)
    if (hit.act !== 'set') this.#counts.markSent(hit.key, unreported() - before)
    return count
  }

  /**
   * Applies a request for a key that this server owns. During the first rate limit window after this server
   * started, it first fetches the count of the key's previous owner, once per key.
   */
  #applyAsOwner(request: CountRequest, timeoutMs?: number): Count | Promise<Count> {
    const { key, windowMs } = request
    const isFirstWindow = performance.now() - this.#startedAt < windowMs
    // A request that needs no fetch still waits for a running one, or it would overtake earlier requests.
    const fetched =
      this.#formerCounts.get(key) ?? (isFirstWindow ? this.#fetchFromFormerOwner(request) : FETCHED)
    if (fetched === FETCHED) return this.#applyLocally(request)
    return fetched.then((inherited) => {
      const merged = inherited.mergeInto(request)
      inherited.recordUse(request.act)
      return this.#hasMoved(request) ? this.#forward(merged, timeoutMs) : this.#applyLocally(merged)
    })
  }

  #fetchFromFormerOwner({ key, max, over }: CountRequest): Promise<InheritedCount> {
    const request = handoverQuery(key, max, over)
    const fetchCount = async (): Promise<InheritedCount> => {
      const answers = new Map<string, Promise<FormerCount>>()
      const ask = (owner: string): Promise<FormerCount> =>
        answers.getOrInsertComputed(owner, () => this.#fetchFrom(owner, request))
      for (const owner of this.#owners.recentOwners(key)) void ask(owner)
      for (const owner of this.#owners.candidates(key)) {
        if (owner === this.#selfName || this.#owners.lacksLimiter(owner)) continue
        const answer = ask(owner)
        // A leaving member either still has the count, or has handed it to the next candidate.
        if (!this.#owners.isLeaving(owner) && (await answer) !== NO_LIMITER) break
      }
      let known: Count | undefined
      for (const count of await Promise.all(answers.values())) {
        if (count === undefined || count === NO_LIMITER || count.leftMs === 0) continue
        known = known === undefined ? count : mergeKnown({ ...request, known }, count)
      }
      return new InheritedCount(known)
    }
    const fetched = fetchCount().finally(() => this.#formerCounts.set(key, FETCHED))
    this.#formerCounts.set(key, fetched)
    return fetched
  }

  /** Resolves with undefined if the former owner is unresponsive or gone. */
  async #fetchFrom(owner: string, request: CountRequest): Promise<FormerCount> {
    if (this.#view.report(owner) !== undefined) {
      this.#fallbacks.record('rateLimit', owner)
      return undefined
    }
    const sentAt = performance.now()
    try {
      return await this.#inbound.request(owner, COUNT_TOPIC, request, isCount, {
        timeoutMs: this.#roundTrips.timeoutMs(FORMER_OWNER_TIMEOUT_MS, { member: owner }),
      })
    } catch (error) {
      if (isUnanswered(classifyFailure(error))) this.#fallbacks.record('rateLimit', owner)
      if (classifyFailure(error) !== 'no-responder') return undefined
      this.#owners.deny(owner, sentAt)
      return NO_LIMITER
    }
  }

  #applyLocally(request: CountRequest, isLocalFallback = false): Count {
    const count = this.#counts.apply(request, this.#selfName, isLocalFallback)
    // Make other servers drop their cached counts too. They would otherwise restore the old count when the
    // key moves to another owner. They, or an unresponsive owner, can have hits even if this server has none.
    if (request.act === 'reset') attempt(() => this.#space.broadcast(RESET_TOPIC, request.key))
    return count
  }

  #acceptTransfer(batch: unknown, from: string): boolean {
    const counts = this.#inbound.decode(() => checkTransferred(batch))
    for (const [key, hits, leftMs, limiter, limit, revision, isCopy] of counts) {
      this.#counts.take(key, { hits, leftMs, limiter, limit, revision, isCopy }, this.#selfName)
    }
    // The sender may not know yet that another member has joined, or that this one is leaving. If the sender
    // itself seems to own a key, it is leaving, and would only return the count.
    const isMisplaced = ([key]: TransferredCount): boolean => {
      const owner = this.#owners.ownerOf(key)
      return owner !== this.#selfName && owner !== from
    }
    if (this.#owners.isSelfLeaving || counts.some(isMisplaced)) void this.#transferCounts()
    return true
  }

  #announceLeaving(): void {
    attempt(() => this.#space.broadcast(LEAVING_TOPIC, this.#cluster.self.id))
  }

  async #leave(timeoutMs: number): Promise<void> {
    this.#owners.markSelfLeaving()
    this.#announceLeaving()
    await Promise.race([this.#transferCounts(), sleep(timeoutMs, { ref: false })])
  }

  /** Hands over each hit count whose key now belongs to another server on the hash ring. */
  #transferCounts(): Promise<void> {
    this.#mustTransfer = true
    this.#transferring ??= this.#transferAll()
    return this.#transferring
  }

  async #transferAll(): Promise<void> {
    try {
      while (this.#mustTransfer) {
        this.#mustTransfer = false
        const byOwner = await this.#keysByNewOwner()
        await Promise.all([...byOwner].map(([owner, keys]) => this.#transferTo(owner, keys)))
      }
    } catch {
      // The cluster has stopped.
    } finally {
      this.#transferring = undefined
    }
  }

  /**
   * Collects the keys to hand over, grouped by their new owner. It considers the counts that this
   * server owned, and its cached copies of counts whose owner has died.
   */
  async #keysByNewOwner(): Promise<Map<string, string[]>> {
    const byOwner = new Map<string, string[]>()
    const needsTransfer = new Map([[this.#selfName, true]])
    // Stop before the keys that are added during the scan, because their hits already go to the new owners.
    let left = this.#counts.size
    for (const key of this.#counts.keys()) {
      if (left-- === 0) break
      if (left % SCAN_BATCH_SIZE === 0) await nextTurn()
      const count = this.#counts.find(key)
      if (count === undefined) continue
      const { by } = count
      if (!needsTransfer.has(by)) needsTransfer.set(by, this.#cluster.member(by)?.liveness === 'dead')
      const owner = needsTransfer.get(by) ? this.#owners.ownerOf(key) : undefined
      if (owner === undefined || owner === this.#selfName) continue
      byOwner.getOrInsertComputed(owner, () => []).push(key)
    }
    return byOwner
  }

  /** Call it just before sending, because an earlier snapshot would undo the refunds and resets since. */
  #readBatch(keys: readonly string[]): TransferredCount[] {
    return keys.flatMap((key): TransferredCount[] => {
      const count = this.#counts.find(key)
      if (count === undefined) return []
      const { hits, leftMs } = this.#counts.handOver(key, this.#owners.isSelfLeaving)
      return [[key, hits, leftMs, count.limiter, count.limit, count.revision, count.isCopy]]
    })
  }

  async #transferTo(owner: string, keys: readonly string[]): Promise<void> {
    for (let from = 0; from < keys.length; from += TRANSFER_BATCH_MAX) {
      const batch = this.#readBatch(keys.slice(from, from + TRANSFER_BATCH_MAX))
      const sentAt = performance.now()
      try {
        const timeoutMs = this.#roundTrips.timeoutMs(TRANSFER_TIMEOUT_MS, { member: owner })
        await this.#space.request(owner, TRANSFER_TOPIC, batch, { timeoutMs })
      } catch (error) {
        if (isUnanswered(classifyFailure(error))) this.#fallbacks.record('rateLimit', owner)
        // If the member runs no limiter, try the next owner. After any
        // other error the member is gone or unresponsive, and the next change of the hash ring restarts the
        // transfer.
        if (classifyFailure(error) !== 'no-responder') return
        this.#owners.deny(owner, sentAt)
        this.#mustTransfer = true
        return
      }
      // The recipient has begun to leave, and may have returned the counts already.
      if (this.#owners.isLeaving(owner)) {
        this.#mustTransfer = true
        return
      }
      for (const [key, hits] of batch) this.#counts.markTransferred(key, hits, owner)
      await this.#reportLocalHits(batch.map(([key]) => key))
    }
  }

  /** Only a request adds the locally counted hits, and the client's next one may go to another server. */
  async #reportLocalHits(keys: readonly string[], timeoutMs?: number): Promise<void> {
    const read = { act: 'read', windowMs: 0, max: 0, over: 'nothing' } as const
    await Promise.all(
      keys.map(async (key) => {
        const { alone, limiter, limit } = this.#counts.find(key) ?? {}
        if (alone) await this.#requestCount({ ...read, key, limiter, limit }, timeoutMs)
      }),
    )
  }

  #reportLater(owner: string, key: string): void {
    const keys = this.#unreported.getOrInsertComputed(owner, () => new Set<string>())
    if (keys.size === 0) void this.#reportWhenResponsive(owner, keys)
    if (keys.size < this.keysMax) keys.add(key)
  }

  async #reportWhenResponsive(owner: string, keys: ReadonlySet<string>): Promise<void> {
    try {
      do await sleep(OWNER_CHECK_INTERVAL_MS, { ref: false })
      while (this.#owners.isLive(owner) && this.#isUnresponsive(owner, undefined))
      this.#unreported.delete(owner)
      // Otherwise the change of the hash ring hands the counts over.
      const all = this.#owners.isLive(owner) ? [...keys] : []
      const timeoutMs = this.#roundTrips.timeoutMs(REPORT_TIMEOUT_MS, { member: owner })
      for (let from = 0; from < all.length; from += TRANSFER_BATCH_MAX)
        await this.#reportLocalHits(all.slice(from, from + TRANSFER_BATCH_MAX), timeoutMs)
    } catch {
      // The cluster has stopped.
    }
  }
}

const sharedCounters = shared('rate-limit', (cluster: AnyCluster, space) => new Counters(cluster, space))

/** Returns the counters for a namespace. All limiters in the process that use the namespace share them. */
export function countersOf(cluster: AnyCluster, keysMax: number, space = 'rate-limit'): Counters {
  const found = sharedCounters(cluster, space)
  found.keysMax = Math.max(found.keysMax, keysMax)
  return found
}

/** The methods of {@link Counters} that limiters use. */
export type Counting = Pick<Counters, 'count' | 'clear'>

/**
 * Like {@link countersOf}, but also accepts a cluster that starts on first use. Calls reject if that start
 * fails.
 */
export function countingOn(cluster: ClusterSource, keysMax: number, space?: string): Counting {
  if (typeof cluster !== 'function') return countersOf(cluster, keysMax, space)
  const counters = new FirstUse(cluster, (started) => countersOf(started, keysMax, space))
  return {
    count: (...hit) => counters.use((opened) => opened.count(...hit)),
    clear: (prefix) => counters.use((opened) => opened.clear(prefix)),
  }
}
