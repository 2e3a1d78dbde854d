import type { Clock } from '../common/clock.ts'
import { HearsayError } from '../common/errors.ts'
import { classifyFailure, isUnanswered } from '../common/peer-failure.ts'
import { connectionless } from '../messages/connectionless.ts'
import { Inbound } from '../messages/inbound.ts'
import type { Namespace } from '../namespace.ts'
import { BlockProbe } from './block-probe.ts'
import type { PeerTable } from './peer-table.ts'
import { type CacheRequest, type Reply, readReply, toBytes } from './wire.ts'

/** The topic of all cache requests. */
export const TOPIC = 'ask'
/** After this time, the answer to a delete or an announcement is overdue. `notify` keeps waiting. */
const NOTIFY_TIMEOUT_MS = 1_500
/** How long such a request stays open before it is sent again. The messenger retransmits it meanwhile. */
const NOTIFY_OPEN_MS = 10_000
const NOTIFY_TRIPS_MAX = 64
/** After this many consecutive timeouts of a peer, this member probes it for an unreported block. */
const TIMEOUTS_BEFORE_BLOCK_CHECK = 2
/**
 * How often to retry a peer that is missing from the member list. A peer's cache messages can arrive shortly
 * before it is listed, or after it has exited.
 */
export const MEMBER_LOOKUPS_MAX = 100
/** The time that these lookups take in total. */
const NOTIFY_LOOKUP_TIMEOUT_MS = 2_000
/** A request that only tests whether a member answers: it renews load 0, which never exists. */
const PING: CacheRequest = { ask: 'loading', token: 0 }

/** Sends requests to peers, and retries those that must arrive. */
export class PeerRequests {
  readonly #peers: PeerTable
  readonly #clock: Clock
  readonly #space: Namespace
  readonly inbound: Inbound
  readonly blocked: BlockProbe
  /**
   * By peer: when its oldest overdue request was first sent. If the peer is declared dead, it has missed the
   * deletes since then, however long the failure detector took.
   */
  readonly unansweredSince: Map<string, number> = new Map()

  constructor(peers: PeerTable, clock: Clock, space: Namespace) {
    this.#peers = peers
    this.#clock = clock
    this.#space = space
    this.inbound = new Inbound(space)
    this.blocked = new BlockProbe(space, peers.roundTrips, (name, timeoutMs) =>
      this.request(name, PING, timeoutMs),
    )
  }

  /** Sends a request to a member. Rejects as `cluster.request` does. */
  async request(name: string, request: CacheRequest, timeoutMs: number): Promise<Reply> {
    // These two go to every member, even if the cache is never used.
    const isHandshake = request.ask === 'hello' || request.ask === 'here'
    const options = isHandshake ? connectionless({ timeoutMs }) : { timeoutMs }
    const reply = await this.#space.request(name, TOPIC, toBytes(request), options)
    return this.inbound.decode(() => readReply(reply))
  }

  /**
   * Handles a failed request: skips the member until it answers again, or removes it if it does not have this
   * cache.
   */
  handleRequestFailure(name: string, error: unknown): void {
    const failure = classifyFailure(error)
    if (failure === 'no-responder') this.#peers.removePeer(name)
    if (isUnanswered(failure)) this.#peers.recordFallback(name)
    if (failure !== 'timeout' && failure !== 'gone') return
    const run = this.#peers.instances.get(name)
    // Members that disagree on an owner repeat its loads, so return to it with its first answer.
    if (run !== undefined)
      this.#peers.view.markOverdue(this.#peers.feature, name, () => this.tryNotify(name, run, PING))
  }

  /**
   * Retries a request until the member answers. Resolves with undefined if the member is gone or blocked.
   * Rejects if the message is too long, or with `ERR_HEARSAY_STOPPED` if this member has stopped.
   */
  async notify(name: string, run: string, request: CacheRequest): Promise<Reply | undefined> {
    const sentAt = this.#clock.now()
    const waitForReply = this.#keepOpen(name, request)
    for (let [timeouts, unknown] = [0, 0]; this.#peers.instances.get(name) === run;) {
      if (this.#peers.isInstanceSkipped(name, run)) {
        this.#recordUnanswered(name, sentAt)
        this.#peers.recordFallback(name)
        break
      }
      try {
        // Each wait allows more round trips, because a large value takes long to cross a slow link.
        const trips = Math.min(4 ** timeouts, NOTIFY_TRIPS_MAX)
        const timeoutMs = this.#peers.roundTrips.timeoutMs(NOTIFY_TIMEOUT_MS, { member: name, trips })
        const reply = await waitForReply(timeoutMs)
        this.unansweredSince.delete(name)
        return reply
      } catch (error) {
        const failure = classifyFailure(error)
        if (failure === 'stopped' || failure === 'too-large') throw error
        this.#recordUnanswered(name, sentAt)
        // Once this cache is closed, no event reports exits, so an unknown member counts as gone immediately.
        const isGone =
          failure === 'no-responder' ||
          (failure === 'gone' && (this.#peers.hasEnded || ++unknown >= MEMBER_LOOKUPS_MAX))
        if (isGone) this.#peers.removePeer(name, run)
        // Unlike a timeout, "unknown" and "busy" fail immediately, so pause before the retry.
        else if (failure !== 'timeout') await this.pauseBeforeLookup(NOTIFY_LOOKUP_TIMEOUT_MS)
        else if (++timeouts >= TIMEOUTS_BEFORE_BLOCK_CHECK && (await this.hasUnreportedBlock(name))) {
          this.#peers.recordFallback(name)
          this.#peers.removePeer(name, run)
        }
      }
    }
    return undefined
  }

  #recordUnanswered(name: string, sentAt: number): void {
    if (this.#peers.instances.has(name))
      this.unansweredSince.set(name, Math.min(sentAt, this.unansweredSince.get(name) ?? sentAt))
  }

  async hasUnreportedBlock(name: string): Promise<boolean> {
    return !this.#peers.skipped.willSkip(name) && this.blocked.checkIfBlocked(name)
  }

  /**
   * Returns a function that waits for the reply to a request, and sends the request unless it is still open.
   * A second request would discard the late reply to the first, and erase the values that it has stored.
   */
  #keepOpen(name: string, request: CacheRequest): (timeoutMs: number) => Promise<Reply> {
    const openMs = this.#peers.roundTrips.timeoutMs(NOTIFY_OPEN_MS, { member: name, trips: NOTIFY_TRIPS_MAX })
    let open: Promise<Reply> | undefined
    return async (timeoutMs) => {
      open ??= this.request(name, request, openMs).catch((error) => {
        open = undefined
        throw error
      })
      const reply = await this.#peers.skipped.unlessSkipped(name, this.#clock.within(open, timeoutMs))
      if (reply === undefined) throw new HearsayError('ERR_HEARSAY_TIMEOUT', `${name} has not answered yet`)
      return reply
    }
  }

  pauseBeforeLookup(totalLanMs: number): Promise<void> {
    return this.#clock.pause(this.#peers.roundTrips.delayMs(totalLanMs) / MEMBER_LOOKUPS_MAX)
  }

  tryNotify(name: string, run: string, request: CacheRequest): Promise<Reply | undefined> {
    return this.notify(name, run, request).catch(() => undefined)
  }
}
