import type { Clock } from '../common/clock.ts'
import { classifyFailure, isUnanswered } from '../common/peer-failure.ts'
import { GrantedLoad, type Memory } from './memory.ts'
import type { Peers } from './peers.ts'
import { type Entry, entryToValue } from './store.ts'
import { type CacheRequest, isTooLong, type Put, type Reply } from './wire.ts'

/** Maximum time that a request waits for another member's load. The requester is then told to poll again. */
const LONG_POLL_MS = 200
/**
 * If a loading process sends no heartbeat for this long, the key's owner lets another process load the value.
 */
const LOAD_LEASE_MS = 1_200
/** Timeout for fetching a value from the key's former owner, after which it is loaded instead. */
const FORMER_OWNER_TIMEOUT_MS = 100
/** How long the result of a load is kept for members that still wait for it. */
const OUTCOME_TTL_MS = 2_000

/**
 * Serves the keys that this member owns: holds their values, and lets only one process at a time load a
 * missing one.
 */
export class Owner {
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  readonly #loadsByToken = new Map<number, GrantedLoad>()
  /**
   * The promised result of each load. An entry is created only if a request waits for that load, which is
   * rare.
   */
  readonly #outcomes = new WeakMap<GrantedLoad, PromiseWithResolvers<Reply>>()
  /**
   * The token that identifies the next load. It starts at a random number, so that tokens differ between
   * owners and across restarts. Tokens are even: the odd number after each is for `#serveAfter`.
   */
  #nextLoadToken = Math.floor(Math.random() * 2 ** 20) * 2 ** 32
  /** Until this time, a miss first queries the key's former owner. */
  #queryFormerOwnersUntil = 0
  waits = 0

  constructor(clock: Clock, memory: Memory, peers: Peers) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
  }

  /**
   * Called when this member joins the hash ring. For the next `ttlMs`, the former owners of its keys may
   * still hold fresh values, so a miss queries them first.
   */
  startOwning(ttlMs: number): void {
    this.#queryFormerOwnersUntil = this.#clock.now() + ttlMs
  }

  /**
   * Answers a member's request for a value. The request is never forwarded, because two members that each
   * consider the other the key's owner would deadlock.
   */
  serve({ key, canLoad, token }: CacheRequest & { ask: 'get' }): Reply | Promise<Reply> {
    const load = token === undefined ? undefined : this.#loadsByToken.get(token)
    if (load !== undefined) return this.#awaitLoad(load)
    const earlier = token === undefined ? undefined : this.#loadsByToken.get(token - 1)
    return earlier?.key === key ? this.#serveAfter(earlier) : this.#serveKey(key, canLoad, false)
  }

  /**
   * Serves a request once a load has finished, because a tag was deleted between the start of that load and the
   * request. The load's value is then in the cache, unless it has that tag.
   */
  async #serveAfter(load: GrantedLoad): Promise<Reply> {
    const { is } = load.isDropped ? { is: 'again' } : await this.#awaitLoad(load)
    return is === 'wait' ? { is, token: load.token + 1 } : this.#serveKey(load.key, true, true)
  }

  /** `hasWaited` keeps constant deletes of a value's tag from delaying a request by more than one load. */
  #serveKey(key: string, canLoad: boolean, hasWaited: boolean): Reply | Promise<Reply> {
    const now = this.#clock.now()
    const entry = this.#servableEntry(key, now)
    if (entry !== undefined && now < entry.freshUntil) return replyWith(entry, now)
    const { loads, isOpen } = this.#memory
    const mayWait = canLoad && !hasWaited && isOpen && loads.findShareable(key) === undefined
    const earlier = mayWait ? loads.findCacheable(key) : undefined
    if (earlier === undefined) return this.#serveMiss(key, canLoad, entry, now)
    // Answer immediately, so that the requester's poll has its whole timeout for the earlier load.
    return entry === undefined ? { is: 'wait', token: earlier.token + 1 } : replyWith(entry, now)
  }

  /**
   * Answers a cache miss, either by permitting the requester to load the value or with the result of a
   * running load. `entry` is the stale value, if any.
   */
  async #serveMiss(key: string, canLoad: boolean, entry: Entry | undefined, now: number): Promise<Reply> {
    // Use a running load or the former owner's value only while caching is enabled. Otherwise this member may
    // have missed a delete that the requester has seen.
    let running = this.#memory.isOpen ? this.#runningLoad(key, now) : undefined
    if (running === undefined && this.#memory.isOpen) {
      const before = entry === undefined ? await this.#fetchFromFormerOwner(key) : undefined
      if (before !== undefined) return before
      // Another load may have started during the request to the former owner.
      running = this.#memory.loads.findShareable(key)
    }
    if (running === undefined && canLoad) {
      const begun = this.#grantLoad(key)
      if (entry !== undefined) entry.sharedAt = now
      const old = entry === undefined ? {} : entryToValue(entry, now)
      return { is: 'load', token: begun.token, ...old }
    }
    if (entry !== undefined) return replyWith(entry, now)
    if (running === undefined) return { is: 'value', leftMs: 0, staleMs: 0, tags: [] }
    return this.#awaitLoad(running)
  }

  /**
   * Answers with the value if it is cached and fresh. Otherwise answers `done` if the member `from` has been
   * sent all its values, or else `again`. Never starts a load.
   */
  peek(from: string, key: string): Reply {
    const now = this.#clock.now()
    const entry = this.#servableEntry(key, now)
    if (entry === undefined || now >= entry.freshUntil)
      return { is: this.#peers.ownership.handedOver.has(from) ? 'done' : 'again' }
    return replyWith(entry, now)
  }

  /** Extends the lease of a running load, so that no other process is permitted to load the same key. */
  renewLoad(token: number): void {
    const load = this.#loadsByToken.get(token)
    if (load !== undefined) load.renewedAt = this.#clock.now()
  }

  /** Records the outcome of a load, and caches its value. */
  recordLoadOutcome(token: number, outcome: Reply): void {
    const load = this.#loadsByToken.get(token)
    if (load === undefined || load.hasEnded) return
    const { own } = this.#memory
    if (outcome.is === 'value') this.#memory.keep(own, load.key, outcome, load, this.#clock.now())
    this.#finishLoad(load, outcome)
  }

  /** Stores values that their former owner has handed over, unless they may be stale. */
  take(puts: readonly Put[]): void {
    const now = this.#clock.now()
    const { own, drops, loads, isOpen } = this.#memory
    if (!isOpen) return
    for (const put of puts) {
      const isKnown = own.get(put.key, now) !== undefined || loads.has(put.key)
      if (!isKnown && !drops.mayBeOld(put, now)) own.set(put.key, put, now)
    }
  }

  /** Abandons loads whose process stopped sending heartbeats long ago, if no request has done so already. */
  sweep(now: number): void {
    for (const load of this.#loadsByToken.values()) {
      if (!load.hasEnded && now - load.renewedAt > 2 * this.#leaseMs) this.#abandonLoad(load)
    }
  }

  /**
   * Returns the entry that may be sent to a peer. A near-cache copy qualifies only if the key was not deleted
   * recently, because the copy could then be outdated.
   */
  #servableEntry(key: string, now: number): Entry | undefined {
    const own = this.#memory.own.get(key, now)
    if (own !== undefined) return own
    const copy = this.#memory.copies.get(key, now)
    return copy !== undefined && !this.#memory.drops.isRecent(key, copy.tags, now) ? copy : undefined
  }

  get #leaseMs(): number {
    return this.#peers.roundTrips.timeoutMs(LOAD_LEASE_MS)
  }

  #runningLoad(key: string, now: number): GrantedLoad | undefined {
    const load = this.#memory.loads.findShareable(key)
    if (load === undefined || now - load.renewedAt <= this.#leaseMs) return load
    this.#abandonLoad(load)
    return undefined
  }

  #grantLoad(key: string): GrantedLoad {
    const load = new GrantedLoad(key, this.#nextLoadToken, this.#clock.now())
    this.#nextLoadToken += 2
    this.#loadsByToken.set(load.token, load)
    this.#memory.loads.add(key, load)
    return load
  }

  /** Waits up to `LONG_POLL_MS` for the result of a load, and answers `wait` if it is still running. */
  async #awaitLoad(load: GrantedLoad): Promise<Reply> {
    this.waits++
    const outcome = this.#outcomes.get(load) ?? Promise.withResolvers<Reply>()
    this.#outcomes.set(load, outcome)
    const reply = await this.#clock.within(outcome.promise, LONG_POLL_MS)
    if (reply !== undefined) return this.#shareOutcome(load, reply)
    if (this.#clock.now() - load.renewedAt <= this.#leaseMs) return { is: 'wait', token: load.token }
    this.#abandonLoad(load)
    return { is: 'again' }
  }

  /**
   * Returns a load's result for a waiting member, or `again` if the value has been deleted since the load
   * finished.
   */
  #shareOutcome({ key, endedAt }: GrantedLoad, reply: Reply): Reply {
    if (reply.is !== 'value') return reply
    if (this.#memory.drops.isAfter(endedAt, key, reply.tags)) return { is: 'again' }
    this.#memory.own.markShared(key, this.#clock.now())
    return reply
  }

  #abandonLoad(load: GrantedLoad): void {
    if (!load.hasEnded) this.#peers.recordFallback()
    load.isDropped = true
    this.#finishLoad(load, { is: 'again' })
  }

  #finishLoad(load: GrantedLoad, reply: Reply): void {
    if (load.hasEnded) return
    load.hasEnded = true
    load.endedAt = this.#clock.now()
    this.#memory.loads.remove(load.key, load)
    const outcome = this.#outcomes.get(load)
    outcome?.resolve(reply)
    if (outcome === undefined) this.#loadsByToken.delete(load.token)
    else
      this.#clock.after(this.#peers.roundTrips.timeoutMs(OUTCOME_TTL_MS), () =>
        this.#loadsByToken.delete(load.token),
      )
  }

  /**
   * Fetches a value from the key's former owner, which saves a load. This is tried only during the first
   * `ttlMs` after this member joined the hash ring, and until the former owner has handed over its values.
   */
  async #fetchFromFormerOwner(key: string): Promise<Reply | undefined> {
    const now = this.#clock.now()
    const { drops } = this.#memory
    if (now > this.#queryFormerOwnersUntil || drops.isRecent(key, [], now)) return undefined
    const former = this.#peers.ownership.formerOwner(key)
    if (former === undefined) return undefined
    // Register the fetch as a load, so that concurrent requests wait for it.
    const load = this.#grantLoad(key)
    const timeoutMs = this.#peers.roundTrips.timeoutMs(FORMER_OWNER_TIMEOUT_MS, { member: former })
    const reply = await this.#peers.requests
      .request(former, { ask: 'peek', key }, timeoutMs)
      .catch((error) => {
        if (isUnanswered(classifyFailure(error))) this.#peers.recordFallback(former)
        return undefined
      })
    if (reply?.is === 'done') this.#peers.ownership.formerOwners.delete(former)
    const isUsable =
      reply?.is === 'value' && !load.isDropped && !drops.isRecent(key, reply.tags, this.#clock.now())
    this.recordLoadOutcome(load.token, isUsable ? reply : { is: 'again' })
    if (!isUsable) return undefined
    this.#memory.own.markShared(key, this.#clock.now())
    return reply
  }
}

function replyWith(entry: Entry, now: number): Reply {
  if (isTooLong(entry.text)) return { is: 'tooLong' }
  entry.sharedAt = now
  return { is: 'value', ...entryToValue(entry, now) }
}
