// Judges a history of the Socket.IO model by what the application did and what its clients read.
import type { Host, Tracker } from './socket-io-network.ts'

/** The room of a packet to the whole namespace. */
export const EVERYONE = ''

/** One emit, and when it reached each server. */
export class Packet implements Tracker {
  readonly id: number
  readonly sender: Host
  readonly room: string
  readonly sentAt: number
  /** By server. Infinite until the server has handled the broadcast. */
  readonly handledAt = new Map<Host, number>()
  /** The servers that never get the broadcast, because its sender stopped. */
  readonly #lostTo = new Set<Host>()

  constructor(id: number, sender: Host, room: string) {
    this.id = id
    this.sender = sender
    this.room = room
    this.sentAt = sender.network.time
  }

  sent(to: Host): void {
    this.handledAt.set(to, to === this.sender ? this.sentAt : Number.POSITIVE_INFINITY)
  }

  handled(by: Host): void {
    if (by !== this.sender) this.handledAt.set(by, by.network.time)
  }

  lost(to: Host): void {
    this.#lostTo.add(to)
  }

  /** Whether the broadcast's own guarantee lets a server miss it. One that starts later cannot ask its sender. */
  mayMiss(host: Host): boolean {
    const { closedInFaultAt = Number.POSITIVE_INFINITY } = this.sender
    return this.#lostTo.has(host) || (!this.handledAt.has(host) && this.wasUnderWayAt(closedInFaultAt))
  }

  wasUnderWayAt(time: number): boolean {
    return [...this.handledAt.values()].some((at) => at > time)
  }
}

/** What happened to one session, over all its connections. */
export class Session {
  readonly name: string
  /** Each set of rooms, and since when the application wanted it. */
  readonly roomChanges: { at: number; rooms: ReadonlySet<string> }[] = []
  /** Each connection on a server. `readAt` is set if the client saw it. */
  readonly visits: { host: Host; at: number; readAt?: number }[] = []
  readonly received: { packet: Packet; at: number }[] = []
  /** Whether the application has called `socket.disconnect()`. */
  isEnded = false
  /** Whether the client was connected when the history finished, with all faults repaired. */
  isLast = false

  constructor(name: string) {
    this.name = name
  }

  get rooms(): ReadonlySet<string> {
    return this.roomChanges.at(-1)?.rooms ?? new Set()
  }
}

/** Whether a session was in a packet's room while the packet was on its way to the session's servers. */
function membership(session: Session, packet: Packet): 'always' | 'sometimes' | 'never' {
  const until = Math.max(packet.sentAt, ...session.visits.map(({ host }) => packet.handledAt.get(host) ?? 0))
  const { roomChanges } = session
  const first = roomChanges.findLastIndex(({ at }) => at < packet.sentAt)
  const states = roomChanges
    .slice(Math.max(first, 0))
    .filter(({ at }) => at <= until)
    .map(({ rooms }) => rooms.has(packet.room))
  if (first >= 0 && !states.includes(false)) return 'always'
  return states.includes(true) ? 'sometimes' : 'never'
}

/** Lists the packets that a session received twice, out of order, without being in their room, or not at all. */
export function checkPackets(session: Session, packets: readonly Packet[]): string[] {
  // A new server can learn late of an earlier packet, and then cannot tell that it predates a client or its rooms.
  const mayBeLate = (packet: Packet): boolean =>
    session.roomChanges.some(({ rooms }) => rooms.has(packet.room)) &&
    session.visits.some(({ host }, index) => {
      const causes = [host.startedInFault, packet.wasUnderWayAt(host.startedAt)]
      return !packet.handledAt.has(host) && (index === 0 ? causes.includes(true) : !causes.includes(false))
    })
  const wrong: string[] = []
  const report = (what: string, { id, sender, room, sentAt }: Packet, at = 0): void =>
    void wrong.push(
      `${what}: ${session.name}, packet ${id} of ${sender.name} to '${room}' at ${sentAt.toFixed(0)}, noticed at ${at.toFixed(0)}`,
    )
  const receivedAt = new Map<Packet, number>()
  const lastIds = new Map<Host, number>()
  for (const { packet, at } of session.received) {
    if (receivedAt.has(packet)) report('repeated', packet, at)
    else if (packet.id < (lastIds.get(packet.sender) ?? 0)) report('reordered', packet, at)
    else if (membership(session, packet) === 'never' && !mayBeLate(packet)) report('stray', packet, at)
    receivedAt.set(packet, receivedAt.get(packet) ?? at)
    lastIds.set(packet.sender, Math.max(packet.id, lastIds.get(packet.sender) ?? 0))
  }
  const recoveries = session.visits.slice(1).filter(({ readAt }) => readAt !== undefined)
  for (const packet of packets) {
    // A recovery owes the packets that its server has. The others can arrive later, but never after their successors.
    const owing = recoveries.find(({ host, at }) => (packet.handledAt.get(host) ?? at) < at)
    const at = receivedAt.get(packet)
    const isMissing =
      at === undefined
        ? owing !== undefined || session.isLast || packet.id < (lastIds.get(packet.sender) ?? 0)
        : at > (owing?.readAt ?? at)
    if (!isMissing || membership(session, packet) !== 'always') continue
    // A connected client misses such a broadcast too.
    if (!session.visits.some(({ host }) => packet.mayMiss(host))) report('skipped', packet, owing?.at)
  }
  return wrong
}
