import { BoundedMap } from '../../common/bounded.ts'
import { performance } from '../../common/timers.ts'
import type { MemberLiveness } from './liveness.ts'
import type { RecoveryPeer } from './recovery/peers.ts'
import type { RoomInterest } from './wire.ts'

/**
 * Maximum number of packet IDs remembered per sending server, to drop duplicates. A packet for several rooms
 * can arrive once per room.
 */
const SEEN_PACKET_IDS_MAX = 10_000
/** Maximum number of closed servers that an adapter remembers, to recognise their late messages. */
const CLOSED_SERVERS_MAX = 100

/** What an adapter knows about another server. */
export interface RemoteServer {
  /** The name of its member. */
  from: string
  /** The ID of the process that runs the server. It changes when the member `from` restarts. */
  instanceId: string | undefined
  /** When the server last sent a message. */
  at: number
  /** Which packets the server needs. Undefined until it has announced this. */
  takes: RoomInterest | undefined
  /** The IDs of the multi-room packets received from the server. */
  copies: BoundedMap<number, true>
  /** Whether a request or response has announced it. Unlike a broadcast, these cannot come from an exited process. */
  isConfirmed: boolean
  /** Whether its member is being queried whether the server still exists. */
  isVerifying: boolean
  /** Present if the server has announced itself, and may use connection state recovery. */
  recovery?: Pick<RecoveryPeer, 'startedAt'>
}

/** The other servers of a namespace, by their uid. */
export class RemoteServers {
  readonly #running = new Map<string, RemoteServer>()
  /** The member of each server that has closed. */
  readonly #closed = new BoundedMap<string, string>(CLOSED_SERVERS_MAX)
  /** The servers of members that are gone or not yet known. Requests do not wait for them. */
  readonly #uncounted = new BoundedMap<string, RemoteServer>(CLOSED_SERVERS_MAX)
  readonly #onRemoved: (uid: string) => void

  constructor(onRemoved: (uid: string) => void) {
    this.#onRemoved = onRemoved
  }

  get running(): ReadonlyMap<string, RemoteServer> {
    return this.#running
  }

  /** Lists the servers that use connection state recovery, or only those of one process. */
  recoveryPeers(of?: string): RecoveryPeer[] {
    const peers: RecoveryPeer[] = []
    for (const [uid, { from, instanceId, recovery }] of this.#running)
      if (recovery && (of === undefined || of === instanceId)) peers.push({ uid, member: from, ...recovery })
    return peers
  }

  /** The member to which a response for a server goes. A closed server may still make requests. */
  memberOf(uid: string): string | undefined {
    return this.#running.get(uid)?.from ?? this.#closed.get(uid) ?? this.#uncounted.get(uid)?.from
  }

  /** Records a message or an announcement that the member `from` has sent for a server. */
  recordSeen(uid: string, from: string, members: MemberLiveness): RemoteServer {
    const create = (): RemoteServer => ({
      from,
      instanceId: undefined,
      at: 0,
      takes: undefined,
      copies: new BoundedMap(SEEN_PACKET_IDS_MAX),
      isConfirmed: false,
      isVerifying: false,
    })
    // Announcements are requests, so they can arrive after the broadcast in which their server closed.
    if (this.#closed.has(uid)) return create()
    const known = this.#running.get(uid)
    // A server keeps its uid when `lazyCluster` replaces its member. Messages from the old member can arrive late.
    const isNewMember = known?.from !== from && members.isLive(from)
    const server = known ?? this.#uncounted.get(uid) ?? create()
    // Peers repair a crashed member's broadcasts, and no later event would remove its server again.
    if (known === undefined && !isNewMember) {
      if (!this.#uncounted.has(uid)) this.#uncounted.set(uid, server)
      return server
    }
    if (isNewMember) {
      Object.assign(server, { from, instanceId: members.idOf(from) })
      this.#uncounted.delete(uid)
      this.#running.set(uid, server)
    }
    server.at = performance.now()
    return server
  }

  hasClosed(uid: string): boolean {
    return this.#closed.has(uid)
  }

  recordClosed(uid: string, from: string): void {
    this.#closed.set(uid, from)
    this.remove(uid)
  }

  remove(uid: string): void {
    this.#running.delete(uid)
    this.#onRemoved(uid)
  }

  removeIf(isGone: (instanceId: string | undefined, from: string) => boolean): void {
    for (const [uid, { from, instanceId }] of [...this.#running])
      if (isGone(instanceId, from)) this.remove(uid)
  }

  clear(): void {
    this.removeIf(() => true)
  }
}
