import { performance, sleep } from '../../../common/timers.ts'
import type { PacketLog, Replay } from './packet-log.ts'
import type { Peers, RecoveryPeer } from './peers.ts'
import type { DisconnectedSession } from './wire.ts'

/** Maximum number of servers from which the same packets are requested. */
const SOURCES_MAX = 3
/** How often a new server tries to copy the history. The delay grows by this much after each round. */
const HISTORY_ROUNDS_MAX = 5
const HISTORY_RETRY_DELAY_MS = 100
/** How long after the history a new server copies what it lacked. Lost broadcasts are repaired by then. */
const STRAGGLERS_DELAY_MS = 1_000
/** How long a replay waits for broadcasts that no other server could supply. */
const IN_FLIGHT_WAIT_MS = 1_000
const IN_FLIGHT_CHECK_INTERVAL_MS = 50

/** Fills a log with the packets that were sent before its server started, or that have not arrived. */
export class Backfill {
  readonly #log: PacketLog
  readonly #peers: Peers
  readonly #timeoutMs: number
  /** One transfer runs at a time, because clients that reconnect together mostly lack the same packets. */
  #transfer: Promise<unknown> | undefined
  /** The packets that the last transfer failed to supply, and when. */
  #unavailable = { key: '', at: 0 }

  constructor(log: PacketLog, peers: Peers, timeoutMs: number) {
    this.#log = log
    this.#peers = peers
    this.#timeoutMs = timeoutMs
  }

  /**
   * Copies the recent packets and handovers of one server, so that they outlive a whole deployment. Resolves with
   * whether that server's history was complete.
   */
  async copyHistory(): Promise<boolean> {
    const copied = new Set<string>()
    for (let round = 0; round < HISTORY_ROUNDS_MAX; round++) {
      // A member that has only just joined may not be known to the others yet, so that they cannot send to it.
      if (round > 0) await sleep(HISTORY_RETRY_DELAY_MS * round, { ref: false })
      const sources = this.#sources().filter(({ uid }) => !copied.has(uid))
      for (const peer of sources.slice(0, SOURCES_MAX - copied.size)) {
        const result = await this.#peers.requestCopies(peer)
        if (result === 'complete') return true
        if (result === 'partial') copied.add(peer.uid)
      }
    }
    return false
  }

  /** Copies the packets that predate this server, but had not reached the source of its history in time. */
  async copyStragglers(): Promise<void> {
    await sleep(STRAGGLERS_DELAY_MS, { ref: false })
    const [peer] = this.#sources()
    if (peer === undefined) return
    // Their senders may have closed, and be unknown here.
    await this.#peers.requestCopies(peer, [])
    const after = this.#log.stragglers()
    if (after.length > 0) await this.#peers.requestCopies(peer, after)
  }

  /** Resolves with the complete replay of a session, or with undefined if some packets are unavailable. */
  async replay(disconnected: DisconnectedSession): Promise<Replay | undefined> {
    const describedAt = performance.now()
    const collect = (): Replay | undefined => this.#log.replay(disconnected, describedAt)
    for (;;) {
      const replay = collect()
      if (replay === undefined || replay.lacking.length === 0) return replay
      const { key, at } = this.#unavailable
      if (this.#peers.responsive().length === 0 || (at >= describedAt && key === String(replay.lacking)))
        break
      if (performance.now() - describedAt > this.#timeoutMs) break
      if (this.#transfer !== undefined) await this.#transfer
      else {
        this.#transfer = this.#copyLacking(collect).finally(() => (this.#transfer = undefined))
        if (!(await this.#transfer)) break
      }
    }
    for (let waitedMs = 0; waitedMs < IN_FLIGHT_WAIT_MS; waitedMs += IN_FLIGHT_CHECK_INTERVAL_MS) {
      await sleep(IN_FLIGHT_CHECK_INTERVAL_MS)
      const replay = collect()
      if (replay === undefined || replay.lacking.length === 0) return replay
    }
    return undefined
  }

  /** Resolves with whether the replay lacks no more packets. */
  async #copyLacking(collect: () => Replay | undefined): Promise<boolean> {
    let lacking = collect()?.lacking ?? []
    for (const peer of this.#sources().slice(0, SOURCES_MAX)) {
      await this.#peers.requestCopies(peer, lacking)
      lacking = collect()?.lacking ?? []
      if (lacking.length === 0) return true
    }
    this.#unavailable = { key: String(lacking), at: performance.now() }
    return false
  }

  /** Lists the oldest servers first. Those with a full history are shuffled, to spread a scale-up over them. */
  #sources(): RecoveryPeer[] {
    const fullSince = performance.now() - this.#log.keepMs
    return this.#peers
      .responsive()
      .map((peer) => ({ peer, rank: Math.max(peer.startedAt, fullSince - Math.random()) }))
      .sort((a, b) => a.rank - b.rank)
      .map(({ peer }) => peer)
  }
}
