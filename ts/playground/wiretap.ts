import { isRunning, nativeOf } from '../addon/natives.ts'
import type { Cluster } from '../cluster.ts'
import { attempt } from '../common/errors.ts'
import { monotonicEpochMs } from '../common/timers.ts'
import type { TapMessage, TapPacket } from '../native.ts'
import type { Fleet, Node } from './fleet.ts'

/** A real datagram or frame between two members. Times are those of `monotonicEpochMs`. */
export interface Packet {
  readonly from: string
  readonly to: string
  /** The process instance that had the name `to` at the time. */
  readonly receiver: Cluster
  /** For a frame, which is tapped by its receiver, this is the time of its arrival. */
  readonly sentAt: number
  /** When its injected delay is over. */
  readonly dueAt: number
  readonly bytes: number
  readonly isRepair: boolean
  readonly messages: readonly TapMessage[]
  /** Final once the packet is due. */
  isLost: boolean
}

/** Each packet is reported twice: when it is sent, and when it arrives or would have arrived. */
export interface PacketEvent {
  type: 'sent' | 'due'
  at: number
  packet: Packet
}

/** Merges the taps of all members into one sequence of events. */
export class Wiretap {
  #missed = 0
  /** Converts the taps' clock to ours. The smallest reading has the least latency in it. */
  #clockOffset = Number.POSITIVE_INFINITY
  /** The events after the last poll. They are bounded by the members' limit of delayed datagrams. */
  #pending: PacketEvent[] = []

  /** The packets that a tap had no room for. */
  get missed(): number {
    return this.#missed
  }

  attach(cluster: Cluster): void {
    const tapMs = nativeOf(cluster).startTap()
    this.#clockOffset = Math.min(this.#clockOffset, monotonicEpochMs() - tapMs)
  }

  /**
   * Returns the new events up to `at`, oldest first. Call it before each change of the faults, because the
   * current faults decide whether a packet that has become due was delivered.
   */
  poll(fleet: Fleet, at: number, lostDelayMs: number): PacketEvent[] {
    for (const node of fleet.nodes.filter(({ cluster }) => isRunning(cluster))) {
      // A member that is leaving can stop at any time.
      const { packets = [], missed = 0 } = attempt(() => nativeOf(node.cluster).drainTap()) ?? {}
      this.#missed += missed
      for (const tapped of packets) this.#add(fleet, node, tapped, lostDelayMs)
    }
    const events = this.#pending.filter((event) => event.at <= at).sort((a, b) => a.at - b.at)
    this.#pending = this.#pending.filter((event) => event.at > at)
    for (const { type, packet } of events)
      if (type === 'due' && !fleet.connects(packet.from, packet.to)) packet.isLost = true
    return events
  }

  #add({ nodes }: Fleet, tappedAt: Node, tapped: TapPacket, lostDelayMs: number): void {
    const { atMs, bytes, delayMs, isDropped, isRepair, messages } = tapped
    const isFrame = tapped.to === undefined
    const from = isFrame ? nodes.find(({ name }) => name === tapped.from) : tappedAt
    const to = isFrame ? tappedAt : nodes.find(({ address }) => address === tapped.to)
    if (from === undefined || to === undefined) return
    const sentAt = atMs + this.#clockOffset
    const dueAt = sentAt + (isDropped ? lostDelayMs : delayMs)
    const ends = { from: from.name, to: to.name, receiver: to.cluster }
    const packet: Packet = { ...ends, sentAt, dueAt, bytes, isRepair, messages, isLost: isDropped }
    this.#pending.push({ type: 'sent', at: sentAt, packet }, { type: 'due', at: dueAt, packet })
  }
}
