// A server with a blocked event loop cannot acknowledge a change, but its native thread can confirm that the
// replica has it. Some changes still wait for the event loop: any change while replication lags, a change
// after a write by a server whose clock is ahead, a changed cookie of an older session, `clear`, and the
// destruction of an unknown ID.
//
// These changes skip a server once it reports the block. When it resumes, its session calls wait until its
// peers have acknowledged that, and until it has read the changes that have arrived.
// `docs/protocol/failure-detection.md#known-limits` has the cases in which it still serves an old session.

import type { AnyCluster } from '../../../any-cluster.ts'
import type { Member } from '../../../common/member.ts'
import { classifyFailure, isAbsent } from '../../../common/peer-failure.ts'
import { maySkip, type Responsiveness } from '../../../common/responsiveness.ts'
import { after, afterPendingReads, setImmediate } from '../../../common/timers.ts'
import { fallbacksOf, responsivenessOf, roundTripsOf } from '../../../internals.ts'
import { peerFeedOf } from '../../../members/peer-feed.ts'
import { optionalResponder } from '../../../messages/optional-responder.ts'
import type { Namespace } from '../../../namespace.ts'

export const CHANGE_TOPIC = 'written'
/** How long a change waits on a LAN for a server's acknowledgement, unless the caller sets a timeout. */
const ACK_TIMEOUT_MS = 500
/** How long a change waits on a LAN for answers to its direct messages, before it also polls the replicas. */
const HEAD_START_MS = { fewPeers: 5, manyPeers: 50 }
/** Polls are rate-limited (`acks.rs`). With more peers, early polls would delay the application's `spread`. */
const FEW_PEERS_MAX = 4
/** How long a change for a skipped server may stay queued on a LAN, for example behind a full socket buffer. */
const BACKGROUND_TIMEOUT_MS = 5_000
/**
 * Maximum number of open requests with that timeout. They share the member's limits with the application's
 * requests, so further changes get the ordinary timeout.
 */
const BACKGROUND_CHANGES_MAX = 1_024

/** Resolves with whether the replicas of all servers have a change. A blocked event loop does not delay that. */
export type ReplicaPoll = (timeoutMs: number, signal: AbortSignal) => Promise<boolean>

/** Why a change no longer waits for a server's answer. */
type Outcome =
  /** The server has acknowledged the direct message. */
  | 'answered'
  /** The replicas have the change. */
  | 'replicated'
  /** The replicas have confirmed first, although the direct message had a head start. */
  | 'overtaken'
  /** The server has reported a blocked event loop. */
  | 'skipped'

/** Sends session changes directly to all other servers, and waits until they have them. */
export class ChangeNotifier {
  readonly #cluster: AnyCluster
  readonly #space: Namespace
  readonly #view: Responsiveness
  /** The changes that wait for a server's acknowledgement. */
  readonly #waits = new Set<{ name: string; timeoutMs: number | undefined; skip(): void }>()
  #backgroundCount = 0
  /** Number of overtaken requests that are still open. Their servers are probably blocked. */
  #overtakenCount = 0

  constructor(cluster: AnyCluster, space: Namespace) {
    this.#cluster = cluster
    this.#space = space
    this.#view = responsivenessOf(cluster)
    this.#view.use('sessions')
    this.#view.onChange(() => {
      const reports = this.#view.reports()
      for (const { name, timeoutMs, skip } of this.#waits) if (maySkip(reports.get(name), timeoutMs)) skip()
    })
  }

  /**
   * Waits until all other servers have a change, either as a direct message or, according to `poll`, in their
   * replica. Servers that do not answer get it later through the shared state.
   */
  async notifyAll(change: object, timeoutMs?: number, poll?: ReplicaPoll): Promise<void> {
    const servers = peerFeedOf(this.#cluster).current()
    if (servers.length === 0) return
    const { confirmed, cancel } = this.#pollAfterHeadStart(poll, servers.length, timeoutMs)
    await Promise.all(servers.map((server) => this.#notify(server, change, confirmed, timeoutMs)))
    cancel()
  }

  /** `confirmed` resolves only if the poll succeeds. */
  #pollAfterHeadStart(
    poll: ReplicaPoll | undefined,
    peerCount: number,
    timeoutMs?: number,
  ): { confirmed: Promise<Outcome>; cancel(): void } {
    const roundTrips = roundTripsOf(this.#cluster)
    const waitMs = timeoutMs ?? roundTrips.timeoutMs(ACK_TIMEOUT_MS, { trips: 3 })
    const hasFewPeers = peerCount <= FEW_PEERS_MAX
    const hasHeadStart = !hasFewPeers || this.#overtakenCount === 0
    const lanMs = hasFewPeers ? HEAD_START_MS.fewPeers : HEAD_START_MS.manyPeers
    const headStartMs = Math.min(waitMs, roundTrips.delayMs(lanMs))
    const confirmed = Promise.withResolvers<Outcome>()
    let polling: AbortController | undefined
    let isCancelled = false
    const start = async (): Promise<void> => {
      if (isCancelled || poll === undefined) return
      polling = new AbortController()
      if (await poll(waitMs, polling.signal).catch(() => false))
        confirmed.resolve(hasHeadStart ? 'overtaken' : 'replicated')
    }
    // On a busy server, the head start passes while the answers wait to be read.
    const timer = hasHeadStart ? after(headStartMs, () => afterPendingReads(start)) : undefined
    // Writes that follow each other's confirmations would otherwise never yield to the event loop.
    if (!hasHeadStart) setImmediate(start)
    const cancel = (): void => {
      isCancelled = true
      timer?.cancel()
      polling?.abort()
    }
    return { confirmed: confirmed.promise, cancel }
  }

  async #notify(
    { name, liveness }: Member,
    change: object,
    confirmed: Promise<Outcome>,
    timeoutMs?: number,
  ): Promise<void> {
    const fallbacks = fallbacksOf(this.#cluster)
    const report = this.#view.report(name)
    if (report?.uses('sessions') === false) return
    if (liveness !== 'alive') return fallbacks.record('sessions', name)
    // A session can span several TCP segments, which take longer after a packet loss.
    const waitMs =
      timeoutMs ?? roundTripsOf(this.#cluster).timeoutMs(ACK_TIMEOUT_MS, { member: name, trips: 3 })
    if (maySkip(report, timeoutMs) || this.#view.isOverdue('sessions', name))
      return this.#sendInBackground(name, change, waitMs)
    const outcome = Promise.withResolvers<Outcome>()
    const wait = { name, timeoutMs, skip: () => outcome.resolve('skipped') }
    this.#waits.add(wait)
    try {
      const answer = this.#send(name, change, waitMs)
      answer.then(() => outcome.resolve('answered'), outcome.reject)
      void confirmed.then(outcome.resolve)
      const first = await outcome.promise
      if (first === 'overtaken') this.#countOvertaken(answer)
      if (first !== 'skipped') return
    } catch (error) {
      const failure = classifyFailure(error)
      if (isAbsent(failure) || failure === 'stopped') return
      if (failure !== 'timeout') return fallbacks.record('sessions', name)
      this.#view.markOverdue('sessions', name)
    } finally {
      this.#waits.delete(wait)
    }
    // The first request may expire in this server's queue. Applying a change twice is harmless.
    if (this.#view.report(name)?.uses('sessions') !== false) this.#sendInBackground(name, change, waitMs)
  }

  #countOvertaken(answer: Promise<unknown>): void {
    this.#overtakenCount++
    void Promise.allSettled([answer]).then(() => this.#overtakenCount--)
  }

  /** Sends a change to an unresponsive server, which reads it when it resumes. Counts that as a fallback. */
  #sendInBackground(name: string, change: object, waitMs: number): void {
    fallbacksOf(this.#cluster).record('sessions', name)
    const hasRoom = this.#backgroundCount < BACKGROUND_CHANGES_MAX
    const longMs = roundTripsOf(this.#cluster).timeoutMs(BACKGROUND_TIMEOUT_MS, { member: name, trips: 3 })
    const timeoutMs = hasRoom ? Math.max(waitMs, longMs) : waitMs
    if (hasRoom) this.#backgroundCount++
    const release = (): void => {
      if (hasRoom) this.#backgroundCount--
    }
    this.#send(name, change, timeoutMs).then(release, release)
  }

  #send(name: string, change: object, timeoutMs: number): Promise<unknown> {
    return this.#space.request(name, CHANGE_TOPIC, change, optionalResponder({ timeoutMs }))
  }
}
