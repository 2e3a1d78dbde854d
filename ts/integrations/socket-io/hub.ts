import type { AnyCluster } from '../../any-cluster.js'
import { attempt, codeOf, within } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import type { Member } from '../../common/member.js'
import type { LimitReached } from '../../common/reached-limits.js'
import type { Responsiveness } from '../../common/responsiveness.js'
import type { RoundTrips } from '../../common/round-trips.js'
import { performance, queueMicrotask, sleep } from '../../common/timers.js'
import { fallbacksOf, internalsOf, limitReporterOf, responsivenessOf, roundTripsOf } from '../../internals.js'
import { peerFeedOf } from '../../members/peer-feed.js'
import { connectionless } from '../../messages/connectionless.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { values } from '../common/values.js'
import type { DisconnectedSession, ResumeRequest } from './recovery.js'
import { EventLoopPacer } from './turns.js'
import {
  type AddressedResponse,
  type Announcement,
  isAddressedResponse,
  isAnnouncements,
  isResumeRequest,
  type RoomInterest,
} from './wire.js'

/** Topic for responses to Socket.IO requests. */
export const RESPONSES_TOPIC = 'answers'
/** Topic on which a server requests the session of a client that has reconnected from another server. */
export const SESSIONS_TOPIC = 'sessions'
const ANNOUNCE_TOPIC = 'servers'
/** Delay before an unanswered announcement is retried. */
const ANNOUNCE_RETRY_DELAY_MS = 1_000
/** Maximum number of servers in one announcement. */
const SERVERS_PER_MESSAGE = 1_000

/**
 * The methods that the hub calls on each adapter. An adapter serves one Socket.IO namespace on one server.
 */
export interface HubAdapter {
  readonly announcement: Announcement
  /** A closed adapter still receives the responses to its own requests, but is not announced. */
  readonly isClosed: boolean
  /** Records that the member `from` runs the server `uid`. */
  addServer(uid: string, from: string, takes: RoomInterest): void
  /** Handles a response that this member received. Ignores it if it is for another adapter. */
  handleResponse(answer: AddressedResponse): void
  /** Removes the servers that match `isGone`, and stops waiting for their responses. */
  removeServers(isGone: (instanceId: string | undefined, from: string) => boolean): void
  /** Sends all packets to all servers for `JOIN_GRACE_MS`, because some servers may not be known yet. */
  startJoinGrace(): void
  /**
   * Removes and returns the session of a client that has reconnected elsewhere; undefined if the session is
   * not here.
   */
  takeSession(request: ResumeRequest): DisconnectedSession | undefined
  /**
   * Fetches the session of a client that has moved from this server to another member. Returns undefined if
   * the session did not start on this server, or if it moved to the local member, `self`.
   */
  fetchMovedSession(request: ResumeRequest, self: string): Promise<DisconnectedSession | undefined>
  /** Records that the member `to` has taken a session that originated on this server. */
  recordDeparture(request: ResumeRequest, to: string): void
}

/**
 * Shares announcements and responders between the adapters of one process. Socket.IO creates an
 * adapter per namespace, and there can be thousands.
 */
export class Hub {
  readonly #cluster: AnyCluster
  readonly space: Namespace
  readonly inbound: Inbound
  readonly roundTrips: RoundTrips
  readonly limitReached: LimitReached
  readonly #view: Responsiveness
  /**
   * Admits one reconnecting client per turn of the event loop, so that a mass reconnect does not block it.
   */
  readonly turns: EventLoopPacer = new EventLoopPacer()
  /** The local adapters, by Socket.IO namespace. */
  readonly #adapters = new Map<string, Set<HubAdapter>>()
  /** When each member was last suspected. */
  readonly #suspectedAt = new Map<string, number>()
  /** By member name: the local adapters that are waiting to be announced to that member. */
  readonly #pendingAnnouncements = new Map<string, Set<HubAdapter>>()
  /** The adapters that have opened in this turn of the event loop. */
  readonly #opened: HubAdapter[] = []
  #unsubscribe: (() => void) | undefined

  constructor(cluster: AnyCluster, name: string) {
    this.#cluster = cluster
    this.space = cluster.namespace(name, { codec: values })
    this.inbound = new Inbound(this.space)
    this.roundTrips = roundTripsOf(cluster)
    this.limitReached = limitReporterOf(cluster)
    this.#view = responsivenessOf(cluster)
  }

  /** Counts that a call continues without a server that has not answered. */
  recordFallback(member?: string): void {
    fallbacksOf(this.#cluster).record('socketIo', member)
  }

  add(adapter: HubAdapter): void {
    const [namespace] = adapter.announcement
    getOrMake(this.#adapters, namespace, () => new Set()).add(adapter)
    this.#unsubscribe ??= this.#listen()
  }

  remove(adapter: HubAdapter): void {
    const [namespace] = adapter.announcement
    const adapters = this.#adapters.get(namespace)
    if (adapters?.delete(adapter) && adapters.size === 0) this.#adapters.delete(namespace)
    if (this.#adapters.size > 0) return
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
  }

  /** Whether `cluster.shutdown` has been called. */
  get isShuttingDown(): boolean {
    return internalsOf(this.#cluster).shutdown !== undefined
  }

  /** Whether the local member has stopped. */
  get isStopped(): boolean {
    return attempt(() => this.#cluster.member(this.#cluster.self.name)) === undefined
  }

  /** Returns a member's instance ID, which changes at each restart; undefined for an unknown member. */
  idOf(name: string): string | undefined {
    return this.#cluster.member(name)?.id
  }

  /** Whether a member has neither left nor been declared dead. */
  isLive(name: string): boolean {
    const liveness = this.#cluster.member(name)?.liveness
    return liveness !== 'left' && liveness !== 'dead'
  }

  /** For how many milliseconds a member has been blocked, paused or unreachable; 0 if it responds. */
  unresponsiveMs(member: string): number {
    return Math.max(this.#view.unresponsiveMs(member), this.#suspectMs(member))
  }

  /** Whether a member is suspected, reports a blocked event loop, or is gone and its event is still queued. */
  isKnownSilent(member: string): boolean {
    const liveness = attempt(() => this.#cluster.member(member))?.liveness ?? 'alive'
    return liveness !== 'alive' || this.#view.report(member) !== undefined
  }

  /** Reveals a paused process without any traffic, if the failure detector waits longer than the adapter. */
  #suspectMs(member: string): number {
    const since = this.#suspectedAt.get(member)
    if (since === undefined) return 0
    if (attempt(() => this.#cluster.member(member))?.liveness === 'suspect') return performance.now() - since
    this.#suspectedAt.delete(member)
    return 0
  }

  /** Probes a member that is slow to respond. Only a blocked event loop is reported without that. */
  probe(member: string): void {
    if (member !== this.#cluster.self.name) this.#view.probe(member)
  }

  /** Resolves with whether a member denies that it runs the server `uid` in the namespace of `adapter`. */
  async deniesServer(member: string, uid: string, adapter: HubAdapter): Promise<boolean> {
    try {
      const servers = await this.#exchangeAnnouncements(member, [adapter.announcement])
      return !servers.some(([, other]) => other === uid)
    } catch (error) {
      // A member that died before this one joined is unknown, so no event removes its servers.
      return ['ERR_HEARSAY_NO_ANSWER', 'ERR_HEARSAY_UNKNOWN_MEMBER'].includes(codeOf(error))
    }
  }

  /** Announces a new adapter to all live members. A broadcast would connect all pairs of a starting cluster. */
  announceOpened(adapter: HubAdapter): void {
    if (this.#opened.push(adapter) > 1) return
    queueMicrotask(() => {
      const adapters = this.#opened.splice(0)
      for (const { name } of attempt(() => this.#cluster.members()) ?? []) this.announce(name, adapters)
    })
  }

  /** Announces adapters to a member, immediately or in the next batch. */
  announce(member: string, adapters: Iterable<HubAdapter>): void {
    const waiting = this.#pendingAnnouncements.get(member) ?? new Set()
    for (const adapter of adapters) waiting.add(adapter)
    if (this.#pendingAnnouncements.has(member)) return
    this.#pendingAnnouncements.set(member, waiting)
    void this.#sendBatches(member, waiting)
  }

  /** Sends one batch at a time, so that thousands of new namespaces cause few requests and retries. */
  async #sendBatches(member: string, waiting: Set<HubAdapter>): Promise<void> {
    do {
      const batch = [...waiting]
      waiting.clear()
      await this.#sendAnnouncements(member, batch)
    } while (waiting.size > 0)
    this.#pendingAnnouncements.delete(member)
  }

  /**
   * Announces an adapter to all members. Resolves when they have responded with their servers, or after
   * `timeoutMs`.
   */
  async announceToAll(adapter: HubAdapter, timeoutMs: number): Promise<void> {
    // After the member has stopped, the server continues alone.
    const members = attempt(() => this.#cluster.members({ liveness: 'alive' })) ?? []
    const sent = members.map(({ name }) => this.#sendAnnouncements(name, [adapter]))
    await within(Promise.all(sent), timeoutMs, 'a member has not answered').catch(() => this.recordFallback())
  }

  *#allAdapters(): Generator<HubAdapter> {
    for (const adapters of this.#adapters.values()) yield* adapters
  }

  /** Omits adapters that have closed while their announcement waited for a batch or a retry. */
  #announcementsOf(adapters: HubAdapter[]): Announcement[] {
    return adapters
      .filter((adapter) => !adapter.isClosed && this.#adapters.get(adapter.announcement[0])?.has(adapter))
      .map(({ announcement }) => announcement)
  }

  async #sendAnnouncements(member: string, adapters: HubAdapter[]): Promise<void> {
    if (member === this.#cluster.self.name) {
      const announcements = this.#announcementsOf(adapters)
      this.#addServers([...announcements, ...this.#localAnnouncements(announcements)], member)
      return
    }
    for (let sent = 0; sent < adapters.length; ) {
      try {
        const batch = this.#announcementsOf(adapters.slice(sent, sent + SERVERS_PER_MESSAGE))
        await this.#exchangeAnnouncements(member, batch)
        sent += SERVERS_PER_MESSAGE
      } catch (error) {
        // Any other error means that the member is gone, or has no Socket.IO server.
        if (!['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_BUSY'].includes(codeOf(error))) return
        // The other member is unresponsive, or this one is overloaded.
        await sleep(ANNOUNCE_RETRY_DELAY_MS)
      }
    }
  }

  /** Sends announcements to a member, and records and returns those in its response. */
  async #exchangeAnnouncements(member: string, own: Announcement[]): Promise<Announcement[]> {
    const servers = await this.inbound.request(member, ANNOUNCE_TOPIC, own, isAnnouncements, connectionless())
    this.#addServers(servers, member)
    return servers
  }

  #addServers(announcements: readonly Announcement[], from: string): void {
    for (const [namespace, uid, takes] of announcements) {
      for (const adapter of this.#adapters.get(namespace) ?? []) adapter.addServer(uid, from, takes)
    }
  }

  /**
   * Builds the response to an announcement: the local adapters of the same Socket.IO namespaces. They are
   * always listed, because the sender may have declared this member dead during a pause and forgotten its
   * servers.
   */
  #localAnnouncements(announcements: readonly Announcement[]): Announcement[] {
    const namespaces = new Set(announcements.map(([namespace]) => namespace))
    return [...namespaces].flatMap((namespace) =>
      this.#announcementsOf([...(this.#adapters.get(namespace) ?? [])]),
    )
  }

  #listen(): () => void {
    const cluster = this.#cluster
    const onGone = ({ id, name }: Member): void => {
      this.#suspectedAt.delete(name)
      for (const adapter of this.#allAdapters()) adapter.removeServers((instanceId) => instanceId === id)
    }
    // A restarted member has a new ID, so remove the servers of its previous instance.
    const onJoined = ({ name, id }: Member): void => {
      for (const adapter of this.#allAdapters()) {
        adapter.removeServers((instanceId, from) => from === name && instanceId !== id)
        adapter.startJoinGrace()
      }
      this.announce(name, this.#allAdapters())
    }
    const onSuspected = ({ name }: Member): void => void this.#suspectedAt.set(name, performance.now())
    cluster.on('memberSuspected', onSuspected)
    const cleanups = [
      peerFeedOf(cluster).follow({ up: onJoined, down: onGone }),
      this.inbound.respond(ANNOUNCE_TOPIC, isAnnouncements, (announcements, { from }) => {
        this.#addServers(announcements, from)
        return this.#localAnnouncements(announcements)
      }),
      this.inbound.subscribe(RESPONSES_TOPIC, isAddressedResponse, (answer) => {
        for (const adapter of this.#allAdapters()) adapter.handleResponse(answer)
      }),
      this.inbound.respond(SESSIONS_TOPIC, isResumeRequest, (request, { from }) =>
        this.#takeSession(request, from),
      ),
    ]
    return () => {
      for (const cleanup of cleanups) cleanup()
      this.#suspectedAt.clear()
      cluster.off('memberSuspected', onSuspected)
    }
  }

  async #takeSession(request: ResumeRequest, from: string): Promise<DisconnectedSession | null> {
    const adapters = [...this.#allAdapters()].filter(({ isClosed }) => !isClosed)
    let found: DisconnectedSession | undefined
    for (const adapter of adapters) found ??= adapter.takeSession(request)
    // If no local server has the session, ask the member that it has moved to. Passing this member's name
    // prevents a request to itself.
    for (const adapter of adapters)
      found ??= await adapter.fetchMovedSession(request, this.#cluster.self.name)
    if (found === undefined) return null
    for (const adapter of adapters) adapter.recordDeparture(request, from)
    return found
  }
}
