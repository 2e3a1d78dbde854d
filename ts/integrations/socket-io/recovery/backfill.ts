import { performance, sleep } from '../../../common/timers.js'
import type { PacketLog, Replay } from './packet-log.js'
import type { Peers, RecoveryPeer } from './peers.js'
import type { DisconnectedSession } from './wire.js'

/** Maximum number of servers from which the same packets are requested. */
const SOURCES_MAX = 3
/** How long a replay waits for broadcasts that no other server could supply. */
const IN_FLIGHT_WAIT_MS = 200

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

  /** Copies the recent packets and handovers of one server, so that they outlive a whole deployment. */
  async copyHistory(): Promise<boolean> {
    for (const peer of this.#sources().slice(0, SOURCES_MAX))
      if (await this.#peers.requestCopies(peer)) return true
    return false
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
    await sleep(IN_FLIGHT_WAIT_MS)
    const replay = collect()
    return replay?.lacking.length === 0 ? replay : undefined
  }

  /** Resolves with whether the replay lacks no more packets. */
  async #copyLacking(collect: () => Replay | undefined): Promise<boolean> {
    let lacking = collect()?.lacking ?? []
    const senders = new Map(lacking)
    const sources = this.#sources().sort((a, b) => Number(senders.has(b.uid)) - Number(senders.has(a.uid)))
    for (const peer of sources.slice(0, SOURCES_MAX)) {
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
