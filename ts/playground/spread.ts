import { nativeOf } from '../addon/natives.ts'
import type { Cluster } from '../cluster.ts'
import { attempt } from '../common/errors.ts'
import type { TapRumor } from '../native.ts'
import type { Node } from './fleet.ts'
import { type Flight, hasRounds, isWay, type Receipt, type Settings, type Spread, type Way } from './model.ts'
import { spreadSteps } from './playback.ts'
import { RoleClassifier } from './roles.ts'
import type { Packet, PacketEvent } from './wiretap.ts'

/** Maximum packets in the recording of one write. Further ones are only counted. */
const FLIGHTS_MAX = 2_000
/**
 * A spread has finished if nothing was sent for this long, plus one round trip. The relay tree announces a write
 * about a second after it has delivered it.
 */
const QUIET_MS = { rounds: 300, tree: 1_500 }

/** How long a cluster with these settings must send nothing, until its gossip has certainly stopped. */
export const quietMsOf = (settings: Settings): number =>
  QUIET_MS[hasRounds(settings) ? 'rounds' : 'tree'] + 2 * (settings.delayMs + settings.jitterMs)

/** A write, or a delete if `value` is null. */
export interface Write {
  key: string
  value: string | null
  writer: Node
  at: number
}

/** A member that was running at the time of the write. */
interface Replica {
  name: string
  /** The first copy that it received. */
  source?: { from: string; way: Way; atMs: number }
  /** When its replica was first seen to have the write. */
  seenMs?: number
  /** When the rumor was first seen to be cold, after it had been hot. */
  coldMs?: number
  wasHot: boolean
}

const rumorOf = (member: Cluster, key: string): TapRumor | undefined =>
  attempt(() => nativeOf(member).rumorOf(key)) ?? undefined

let lastId = 0

/**
 * Records one write or delete: its packets, when it reaches each member, and how long it is hot there.
 *
 * Its packets are those that carry, name or acknowledge it. Polls count while it is hot, and comparisons
 * while a member lacks it. Their bytes include other messages in the same datagram, but no IP or UDP headers.
 */
export class SpreadTracker {
  readonly view: Spread
  readonly #startedAt: number
  readonly #rumorId: number
  readonly #writer: Cluster
  readonly #replicas: Map<Cluster, Replica>
  readonly #roles: RoleClassifier
  readonly #inFlight = new Map<Packet, Flight>()
  #lastPacketMs = 0
  /** The bytes that the full recording has omitted while a member lacked the write. */
  #omittedUntilAll = 0
  /** When the first packet that other gossip shares was sent, and the totals before it. */
  #beforeSharing: (Pick<Spread, 'bytes' | 'copies'> & { sentMs: number }) | undefined

  /** Call this directly after the write. */
  constructor({ key, value, writer, at }: Write, members: readonly Node[], settings: Settings) {
    const totals = { bytes: 0, bytesUntilAll: 0, copies: 0, omitted: 0, recordedMs: 0, isFinished: false }
    const write = { id: ++lastId, key, value, writer: writer.name, settings, members: members.length }
    this.view = { ...write, receipts: [], flights: [], isShared: false, ...totals }
    this.#startedAt = at
    this.#rumorId = rumorOf(writer.cluster, key)?.id ?? Number.NaN
    this.#writer = writer.cluster
    this.#replicas = new Map(members.map(({ name, cluster }) => [cluster, { name, wasHot: false }]))
    this.#roles = new RoleClassifier(this.#rumorId, settings)
    this.sample(at)
  }

  get hasReachedAll(): boolean {
    return this.view.receipts.length === this.view.members
  }

  /**
   * The figures of the write without other gossip. They stop at the first shared packet, and are undefined unless
   * all members had the write by then.
   */
  get unshared(): Spread | undefined {
    if (!this.hasReachedAll) return undefined
    if (this.#beforeSharing === undefined) return this.view
    const { sentMs, ...totals } = this.#beforeSharing
    return sentMs > this.#reachedAllMs ? { ...this.view, ...totals, isFinished: false } : undefined
  }

  get #reachedAllMs(): number {
    const { receipts, members } = this.view
    return receipts[members - 1]?.atMs ?? Number.POSITIVE_INFINITY
  }

  /** Whether any member still gossips the write. */
  get isHot(): boolean {
    return this.view.receipts.some(({ coldMs }) => coldMs === null)
  }

  /** Whether a running member has the write. */
  isOn(member: Cluster): boolean {
    return rumorOf(member, this.view.key)?.id === this.#rumorId
  }

  observe({ type, packet }: PacketEvent): void {
    if (packet.sentAt < this.#startedAt) return
    if (type === 'sent') this.#addFlight(packet)
    else this.#land(packet)
  }

  /** Reads which members have the write, and whether they still gossip it. */
  sample(at: number): void {
    const { view } = this
    const elapsedMs = this.#since(at)
    for (const [member, replica] of this.#replicas) {
      const isSettled = replica.coldMs !== undefined || (replica.seenMs !== undefined && !replica.wasHot)
      if (isSettled) continue
      const rumor = rumorOf(member, view.key)
      const hasWrite = rumor?.id === this.#rumorId
      if (hasWrite) replica.seenMs ??= elapsedMs
      if (hasWrite && rumor.isHot) replica.wasHot = true
      else if (replica.wasHot) replica.coldMs = elapsedMs
    }
    view.receipts = [...this.#replicas.values()].flatMap(receiptOf).sort((a, b) => a.atMs - b.atMs)
    view.bytesUntilAll = this.#bytesUntilAll()
    const quietMs = quietMsOf(view.settings)
    view.isFinished = this.hasReachedAll && !this.isHot && elapsedMs - this.#lastPacketMs > quietMs
    // The view stays the same while nothing happens, so that it is not sent again.
    view.recordedMs = Math.min(elapsedMs, spreadSteps(view).at(-1)?.toMs ?? 0)
  }

  #bytesUntilAll(): number {
    const reachedAllMs = this.#reachedAllMs
    const early = this.view.flights.filter(({ sentMs }) => sentMs <= reachedAllMs)
    return early.reduce((sum, { bytes }) => sum + bytes, this.#omittedUntilAll)
  }

  #omit({ bytes }: Flight): void {
    this.view.omitted++
    if (!this.hasReachedAll) this.#omittedUntilAll += bytes
  }

  #addFlight(packet: Packet): void {
    const { view } = this
    const role = this.#roles.classify(packet)
    // Polls and comparisons name no write, so they count only while they can find this one.
    if (role === undefined || (role === 'poll' && !this.isHot)) return
    if (role === 'compare' && this.hasReachedAll) return
    const { from, to, bytes, isLost } = packet
    const [sentMs, dueMs] = [this.#since(packet.sentAt), this.#since(packet.dueAt)]
    const flight: Flight = { from, to, role, sentMs, dueMs, bytes, isLost }
    if (this.#roles.hasOtherRecords(packet)) {
      this.#beforeSharing ??= { sentMs, bytes: view.bytes, copies: view.copies }
      view.isShared = true
    }
    view.bytes += bytes
    if (isWay(role)) view.copies++
    if (view.flights.length < FLIGHTS_MAX) view.flights.push(flight)
    else this.#omit(flight)
    this.#inFlight.set(packet, flight)
    this.#lastPacketMs = sentMs
  }

  #land(packet: Packet): void {
    const flight = this.#inFlight.get(packet)
    this.#inFlight.delete(packet)
    if (flight === undefined) return
    flight.isLost = packet.isLost
    const replica = this.#replicas.get(packet.receiver)
    if (packet.isLost || replica === undefined) return
    if (packet.receiver === this.#writer || replica.source !== undefined) {
      this.#roles.noteArrival(packet)
      if (isWay(flight.role)) flight.role = 'redundant'
    } else if (isWay(flight.role)) {
      replica.source = { from: flight.from, way: flight.role, atMs: flight.dueMs }
    }
  }

  /** The time since the write, to a tenth of a millisecond. */
  #since(at: number): number {
    return Math.round(10 * (at - this.#startedAt)) / 10
  }
}

function receiptOf({ name, source, seenMs, coldMs, wasHot }: Replica): Receipt[] {
  if (seenMs === undefined) return []
  const { from = null, way = null, atMs = seenMs } = source ?? {}
  return [{ member: name, from, way, atMs, coldMs: wasHot ? (coldMs ?? null) : atMs }]
}
