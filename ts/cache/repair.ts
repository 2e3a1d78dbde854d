import { BoundedMap } from '../common/bounded.ts'
import type { Clock } from '../common/clock.ts'
import type { Ownership } from './ownership.ts'
import type { PeersHost, PeerTable } from './peer-table.ts'
import type { PeerRequests } from './requests.ts'
import { type CacheRequest, parts, type Reply } from './wire.ts'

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
/** Maximum dead members that are remembered, so that they can be sent the deletes that they missed. */
const DEAD_PEERS_MAX = 1_024

/** Exchanges missed deletes with peers that return after they were declared dead. */
export class Repair {
  readonly #peers: PeerTable
  readonly #ownership: Ownership
  readonly #requests: PeerRequests
  readonly #clock: Clock
  readonly #host: PeersHost
  readonly #deadPeers = new BoundedMap<string, { run: string; at: number }>(DEAD_PEERS_MAX)
  /** By reconnected peer: since when it has missed deletes, until it has acknowledged them all. */
  readonly #missedSince = new Map<string, { readonly at: number }>()
  /** Members that have reconnected after a partition, and have not yet reported the deletes on their side. */
  readonly #reconnectedPeers = new Set<string>()
  /** Reconnected members whose report is late. Reads no longer wait for it, but skip the earlier values. */
  readonly #lateReporters = new Set<string>()

  constructor(peers: PeerTable, ownership: Ownership, requests: PeerRequests, clock: Clock, host: PeersHost) {
    this.#peers = peers
    this.#ownership = ownership
    this.#requests = requests
    this.#clock = clock
    this.#host = host
  }

  /** Exchanges missed deletes if this process was a peer until it was declared dead. Returns whether it was. */
  startIfRevived(name: string, run: string): boolean {
    const died = this.#deadPeers.get(name)
    this.#deadPeers.delete(name)
    if (died?.run === run) void this.#handleRevived(name, died)
    return died?.run === run
  }

  /** Remembers since when a peer that was declared dead has missed deletes. */
  recordDeath(name: string, run: string): void {
    const at =
      this.#missedSince.get(name)?.at ?? this.#requests.unansweredSince.get(name) ?? this.#clock.now()
    this.#deadPeers.set(name, { run, at })
  }

  /** Whether a peer was declared dead, and the event of its return has not arrived. */
  isLost(name: string): boolean {
    return this.#deadPeers.has(name)
  }

  /** A peer's message can arrive before the event of its return, which must still send the missed deletes. */
  forgetPredecessor(name: string, run: string): void {
    if (this.#deadPeers.get(name)?.run !== run) this.#deadPeers.delete(name)
  }

  /** Stops the exchange with a peer that is gone. */
  cancel(name: string): void {
    this.#reconnectedPeers.delete(name)
    this.#abandonReport(name)
    this.#missedSince.delete(name)
  }

  /** Whether reads must wait for a reconnected member to report its deletes. */
  get awaitsReports(): boolean {
    return this.#reconnectedPeers.size > 0
  }

  /** How long after a partition has healed some peers may still lack the other side's deletes. */
  get healingMs(): number {
    return this.#peers.roundTrips.delayMs(RESEND_DELAY_MS)
  }

  /** Called when a reconnected member has reported all deletes from its side of the partition. */
  handleDeletesReported(name: string, { run, episode }: CacheRequest & { ask: 'missed' }): Reply {
    // The member may have reset without a handshake, while it considered this one dead.
    this.#peers.skipped.recordReset(run, episode)
    const wasLost = this.#acceptReport(name) || this.#deadPeers.has(name)
    // It may also have started caching, which it announces only to members that it considers live.
    if (!wasLost && this.#peers.instances.get(name) === run) this.#ownership.addToRing(name)
    this.#peers.wakeIfSynced()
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

  hideUntilReport(name: string): void {
    this.#lateReporters.add(name)
    this.#host.hideValues()
  }

  #abandonReport(name: string): void {
    if (this.#lateReporters.delete(name)) this.#host.endHiding(false)
  }

  /** Exchanges missed deletes with a member that has reconnected after a partition. `get` waits for this. */
  async #handleRevived(name: string, died: { run: string; at: number }): Promise<void> {
    const { run } = died
    this.#peers.addPeer(name, run)
    this.#peers.skipped.review()
    this.#reconnectedPeers.add(name)
    this.#clock.after(this.#peers.roundTrips.timeoutMs(MISSED_DELETES_TIMEOUT_MS, { member: name }), () => {
      if (this.#reconnectedPeers.delete(name)) {
        this.#peers.recordFallback(name)
        this.hideUntilReport(name)
      }
      this.#peers.wakeIfSynced()
    })
    const missed = [...parts(this.#host.deletedSince(died.at))]
    this.#missedSince.set(name, died)
    let acknowledged = 0
    for (const [i, { drop }] of missed.entries()) {
      const isLast = i === missed.length - 1
      const send = (): Promise<Reply | undefined> =>
        this.#requests.tryNotify(name, run, {
          ask: 'missed',
          drop,
          isLast,
          episode: this.#peers.episode,
          ...this.#peers.stamp(),
        })
      let reply = await send()
      // A blocked peer needs no deletes, but its answer releases the hidden values.
      while (reply === undefined && this.#peers.isSkipped(name)) {
        while (this.#peers.isSkipped(name)) await this.#clock.pause(RESUME_CHECK_INTERVAL_MS)
        if (this.#peers.hasEnded || this.#missedSince.get(name) !== died) return
        reply = await send()
      }
      if (reply !== undefined && ++acknowledged === missed.length && this.#missedSince.get(name) === died)
        this.#missedSince.delete(name)
      if (reply?.is !== 'neverLost') continue
      if (!reply.isComplete) this.#abandonReport(name)
      this.#acceptReport(name)
    }
    this.#peers.wakeIfSynced()
    if (this.#peers.instances.get(name) === run) this.#ownership.addToRing(name)
    this.#clock.after(this.healingMs, () => {
      this.#abandonReport(name)
      for (const { drop } of missed)
        void this.#requests.tryNotify(name, run, {
          ask: 'drop',
          drop,
          puts: [],
          isFirst: false,
          ...this.#peers.stamp(),
        })
    })
    this.#clock.after(TRANSFER_DELAY_MS, () => {
      if (this.#peers.instances.get(name) === run) this.#host.arrived(name)
    })
  }
}
