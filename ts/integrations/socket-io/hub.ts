import type { AnyCluster } from '../../any-cluster.js'
import { BoundedMap } from '../../common/bounded.js'
import { attempt, type Deferred, deferred } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import type { Member } from '../../common/member.js'
import { classifyFailure, isAbsent, isUnanswered } from '../../common/peer-failure.js'
import type { LimitReached } from '../../common/reached-limits.js'
import type { Responsiveness } from '../../common/responsiveness.js'
import type { RoundTrips } from '../../common/round-trips.js'
import { after, clearInterval, performance, setInterval, sleep } from '../../common/timers.js'
import { fallbacksOf, internalsOf, limitReporterOf, responsivenessOf, roundTripsOf } from '../../internals.js'
import { peerFeedOf } from '../../members/peer-feed.js'
import { connectionless } from '../../messages/connectionless.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { values } from '../common/values.js'
import { Batcher } from './recovery/batcher.js'
import { Poller } from './recovery/polls.js'
import {
  type DisconnectedSession,
  isCopyRequest,
  isRecoveryMessage,
  isRestores,
  isResumeRequest,
  isSessionQuery,
  isStrings,
  type PacketNumbers,
  type RecoveryMessage,
  type Restore,
  type ResumeRequest,
  type SessionQuery,
} from './recovery/wire.js'
import { EventLoopPacer } from './turns.js'
import {
  type AddressedResponse,
  type Announcement,
  isAddressedResponse,
  isAnnouncements,
  isUnsendable,
} from './wire.js'

/** Topic for responses to Socket.IO requests. */
export const RESPONSES_TOPIC = 'answers'
/** Topic on which a server requests the session of a client that has reconnected from another server. */
export const SESSIONS_TOPIC = 'sessions'
/** Topic on which a server queries which member has a session. */
export const LOCATE_TOPIC = 'locate'
/** Topic on which a server announces restores, and checks that no other has restored a handed-over session. */
export const RESTORED_TOPIC = 'restored'
/** Topic on which a server requests the packets that it lacks. */
export const COPY_TOPIC = 'copy'
/** Topic for handovers and copies of packets. */
export const RECOVERY_TOPIC = 'recovery'
const ANNOUNCE_TOPIC = 'servers'
/** Delay before an unanswered announcement is retried. */
const ANNOUNCE_RETRY_DELAY_MS = 1_000
/** Maximum number of servers in one announcement. */
const SERVERS_PER_MESSAGE = 1_000
/** The interval between discoveries that no call waits for, while namespaces open in quick succession. */
const DISCOVERY_INTERVAL_MS = 100
/** How often a discovery checks whether the members that have not answered are known to be silent. */
const DISCOVERY_CHECK_INTERVAL_MS = 50
/** A member that dies after a shorter suspicion has exited. After a longer one it may be partitioned. */
const EXIT_SUSPICION_MAX_MS = 1_500
/** Maximum number of sessions whose last restore is remembered; the oldest are forgotten first. */
const RESTORERS_MAX = 100_000
/** The interval between the broadcasts that announce the restores of a mass reconnect. */
const RESTORES_INTERVAL_MS = 25

/** The announcement of the adapters that opened together. */
export interface Discovery {
  readonly startedAt: number
  /** The members that have not answered with their servers. */
  readonly awaited: Set<string>
  readonly answered: Promise<unknown>
  /** Sends the announcement in this turn of the event loop, instead of within `DISCOVERY_INTERVAL_MS`. */
  start(): void
}

/** Adapters that wait to be announced to one member. */
interface Batch {
  adapters: Set<HubAdapter>
  answered: Deferred<void>
}

/** How an adapter serves the connection state recovery of other servers. */
export interface HubRecovery {
  has(pid: string): boolean
  /** Answers a server that is about to restore this version of a session. */
  checkRestored(version: string): boolean
  recordRestored(pid: string, version: string): void
  /** Returns the session of a client that has reconnected elsewhere; undefined if it is not here. */
  describeSession(request: ResumeRequest, from: string): Promise<DisconnectedSession | undefined>
  receive(message: RecoveryMessage, from: string): void
  /** Answers a request for packets. Resolves with false if this server has closed. */
  sendCopies(member: string, after: PacketNumbers | undefined): Promise<boolean>
}

/**
 * The methods that the hub calls on each adapter. An adapter serves one Socket.IO namespace on one server.
 */
export interface HubAdapter {
  readonly announcement: Announcement
  /** A closed adapter still receives the responses to its own requests, but is not announced. */
  readonly isClosed: boolean
  /** Records that the member `from` runs a server. */
  addServer(announcement: Announcement, from: string): void
  /** Handles a response that this member received. Ignores it if it is for another adapter. */
  handleResponse(answer: AddressedResponse): void
  /** Removes the servers that match `isGone`, and stops waiting for their responses. */
  removeServers(isGone: (instanceId: string | undefined, from: string) => boolean): void
  /** Sends all packets to all servers for `JOIN_GRACE_MS`, because some servers may not be known yet. */
  startJoinGrace(): void
  /** Called before the servers of a failed process are removed. It has no `unreachableAt` if it exited. */
  recordFailure(instanceId: string, unreachableAt: number | undefined): void
  /** Present only if the Socket.IO server has the option `connectionStateRecovery`. */
  readonly recovery: HubRecovery | undefined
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
  /** By session ID: the member that last announced a restore, and probably has the session. */
  readonly lastRestorers: BoundedMap<string, string> = new BoundedMap(RESTORERS_MAX)
  /** Announces the restores of all namespaces. */
  readonly restores: Batcher<Restore> = new Batcher(RESTORES_INTERVAL_MS, (restores) =>
    attempt(() => this.space.broadcast(RESTORED_TOPIC, restores)),
  )
  /** The local adapters, by Socket.IO namespace. */
  readonly #adapters = new Map<string, Set<HubAdapter>>()
  /** By topic and timeout. */
  readonly #pollers = new Map<string, Poller>()
  /** When each member was last suspected. */
  readonly #suspectedAt = new Map<string, number>()
  /** By member name: the local adapters that are waiting to be announced to that member. */
  readonly #pendingAnnouncements = new Map<string, Batch>()
  /** The adapters whose discovery has not started. */
  #opened: { adapters: HubAdapter[]; discovery: Discovery } | undefined
  #lastDiscoveryAt = Number.NEGATIVE_INFINITY
  /** The adapters that have not closed. A closed one can stay in `#adapters` to finish its requests. */
  readonly #open = new Set<HubAdapter>()
  #closing = new AbortController()
  #unsubscribe: (() => void) | undefined
  #unsubscribeRecovery: (() => void)[] | undefined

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
    if (!adapter.isClosed) this.#open.add(adapter)
    this.#unsubscribe ??= this.#listen()
    if (adapter.recovery !== undefined) this.#unsubscribeRecovery ??= this.#listenForRecovery()
  }

  /** Cancels the announcements once all adapters have closed, because an open request would delay the leave. */
  recordClosed(adapter: HubAdapter): void {
    if (!this.#open.delete(adapter) || this.#open.size > 0) return
    this.#closing.abort()
    this.#closing = new AbortController()
  }

  remove(adapter: HubAdapter): void {
    this.recordClosed(adapter)
    const [namespace] = adapter.announcement
    const adapters = this.#adapters.get(namespace)
    if (adapters?.delete(adapter) && adapters.size === 0) this.#adapters.delete(namespace)
    if (this.#adapters.size > 0) return
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
    for (const cleanup of this.#unsubscribeRecovery ?? []) cleanup()
    this.#unsubscribeRecovery = undefined
  }

  /** Whether a new announcement may have to wait for an earlier one. */
  get isAnnouncing(): boolean {
    return (
      this.#pendingAnnouncements.size > 0 || performance.now() - this.#lastDiscoveryAt < DISCOVERY_INTERVAL_MS
    )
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
    return !this.#isAlive(member) || this.#view.report(member) !== undefined
  }

  #isAlive(member: string): boolean {
    return (attempt(() => this.#cluster.member(member))?.liveness ?? 'alive') === 'alive'
  }

  /** Reveals a paused process without any traffic, if the failure detector waits longer than the adapter. */
  #suspectMs(member: string): number {
    const since = this.#suspectedAt.get(member)
    if (since === undefined || attempt(() => this.#cluster.member(member))?.liveness === 'alive') return 0
    return performance.now() - since
  }

  /** Since when a member is suspected; undefined if it responds or has exited. */
  unreachableAt(member: string): number | undefined {
    return this.#suspectMs(member) > EXIT_SUSPICION_MAX_MS ? this.#suspectedAt.get(member) : undefined
  }

  /** Probes a member that is slow to respond. Only a blocked event loop is reported without that. */
  probe(member: string): void {
    if (member !== this.#cluster.self.name) this.#view.probe(member)
  }

  /** Returns the poller that all namespaces share for `LOCATE_TOPIC` or `RESTORED_TOPIC`. */
  pollerOf(topic: string, timeoutMs: number): Poller {
    const create = (): Poller =>
      new Poller({
        query: (member, query) => this.#querySessions(member, topic, query, timeoutMs),
        silenceOf: (member, waitedMs) => {
          const unresponsiveMs = this.unresponsiveMs(member)
          const lateMs = Math.max(
            unresponsiveMs,
            waitedMs - this.roundTrips.timeoutMs(0, { member, trips: 3 }),
          )
          return { unresponsiveMs, overdueMs: this.#isAlive(member) ? lateMs : Number.POSITIVE_INFINITY }
        },
      })
    return getOrMake(this.#pollers, `${topic} ${timeoutMs}`, create)
  }

  async #querySessions(
    member: string,
    topic: string,
    query: SessionQuery,
    timeoutMs: number,
  ): Promise<string[] | undefined> {
    // Session IDs are secrets, and need the forward secrecy of a stream.
    const options = topic === LOCATE_TOPIC ? { timeoutMs } : connectionless({ timeoutMs })
    try {
      return await this.inbound.request(member, topic, query, isStrings, options)
    } catch (error) {
      const isMissed = isUnsendable(error) || isUnanswered(classifyFailure(error))
      // Otherwise the server has closed or exited.
      if (!isMissed && this.unreachableAt(member) === undefined) return []
      this.recordFallback(member)
      return undefined
    }
  }

  /** Resolves with whether a member denies that it runs the server `uid` in the namespace of `adapter`. */
  async deniesServer(member: string, uid: string, adapter: HubAdapter): Promise<boolean> {
    try {
      const servers = await this.#exchangeAnnouncements(member, [adapter.announcement])
      return !servers.some(([, other]) => other === uid)
    } catch (error) {
      // A member that died before this one joined is unknown, so no event removes its servers.
      return isAbsent(classifyFailure(error))
    }
  }

  /** Announces a new adapter to all live members. A broadcast would connect all pairs of a starting cluster. */
  announceOpened(adapter: HubAdapter): Discovery {
    if (this.#opened === undefined) {
      const adapters: HubAdapter[] = []
      // After the member has stopped, the server continues alone.
      const awaited = new Set(attempt(() => this.#cluster.members())?.map(({ name }) => name))
      const started = deferred<void>()
      const start = (): void => started.resolve()
      const timer = after(DISCOVERY_INTERVAL_MS, start).unref()
      const answered = started.promise.then(() => {
        timer.cancel()
        this.#lastDiscoveryAt = performance.now()
        this.#opened = undefined
        return Promise.all(
          [...awaited].map((name) => this.announce(name, adapters).then(() => awaited.delete(name))),
        )
      })
      this.#opened = { adapters, discovery: { startedAt: performance.now(), awaited, answered, start } }
    }
    this.#opened.adapters.push(adapter)
    return this.#opened.discovery
  }

  /** Resolves when all members have answered or are known to be silent, or `timeoutMs` after the announcement. */
  async awaitDiscovery({ startedAt, awaited, answered, start }: Discovery, timeoutMs: number): Promise<void> {
    start()
    if (awaited.size === 0) return
    const givenUp = deferred<void>()
    const timer = setInterval(() => {
      const isLate = performance.now() - startedAt >= timeoutMs
      if (isLate || [...awaited].every((name) => this.isKnownSilent(name))) givenUp.resolve()
    }, DISCOVERY_CHECK_INTERVAL_MS)
    await Promise.race([answered, givenUp.promise])
    clearInterval(timer)
    if (awaited.size > 0) this.recordFallback()
  }

  /** Announces adapters to a member, immediately or in the next batch. Resolves when it has answered or is gone. */
  announce(member: string, adapters: Iterable<HubAdapter>): Promise<void> {
    const isSending = this.#pendingAnnouncements.has(member)
    const next = getOrMake(this.#pendingAnnouncements, member, () => ({
      adapters: new Set<HubAdapter>(),
      answered: deferred<void>(),
    }))
    for (const adapter of adapters) next.adapters.add(adapter)
    const { promise } = next.answered
    if (!isSending) void this.#sendBatches(member, next)
    return promise
  }

  /** Sends one batch at a time, so that thousands of new namespaces cause few requests and retries. */
  async #sendBatches(member: string, next: Batch): Promise<void> {
    do {
      const [adapters, answered] = [[...next.adapters], next.answered]
      next.adapters.clear()
      next.answered = deferred()
      await this.#sendAnnouncements(member, adapters)
      answered.resolve()
    } while (next.adapters.size > 0)
    this.#pendingAnnouncements.delete(member)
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
    for (let sent = 0; sent < adapters.length && this.#open.size > 0; ) {
      try {
        const batch = this.#announcementsOf(adapters.slice(sent, sent + SERVERS_PER_MESSAGE))
        await this.#exchangeAnnouncements(member, batch)
        sent += SERVERS_PER_MESSAGE
      } catch (error) {
        // Any other error means that the member is gone, or that one side has no Socket.IO server.
        if (!isUnanswered(classifyFailure(error))) return
        // The other member is unresponsive, or this one is overloaded.
        await sleep(ANNOUNCE_RETRY_DELAY_MS)
      }
    }
  }

  /** Sends announcements to a member, and records and returns those in its response. */
  async #exchangeAnnouncements(member: string, own: Announcement[]): Promise<Announcement[]> {
    const options = connectionless({ signal: this.#closing.signal })
    const servers = await this.inbound.request(member, ANNOUNCE_TOPIC, own, isAnnouncements, options)
    this.#addServers(servers, member)
    return servers
  }

  #addServers(announcements: readonly Announcement[], from: string): void {
    for (const announcement of announcements) {
      for (const adapter of this.#adapters.get(announcement[0]) ?? []) adapter.addServer(announcement, from)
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
    const onGone = ({ id, name }: Member, isDead: boolean): void => {
      const unreachableAt = this.unreachableAt(name)
      this.#suspectedAt.delete(name)
      for (const adapter of this.#allAdapters()) {
        if (isDead) adapter.recordFailure(id, unreachableAt)
        adapter.removeServers((instanceId) => instanceId === id)
      }
    }
    // A restarted member has a new ID, so remove the servers of its previous instance.
    const onJoined = ({ name, id }: Member): void => {
      for (const adapter of this.#allAdapters()) {
        adapter.removeServers((instanceId, from) => from === name && instanceId !== id)
        adapter.startJoinGrace()
      }
      this.#opened?.discovery.awaited.add(name)
      void this.announce(name, this.#allAdapters())
    }
    const onSuspected = ({ name }: Member): void => void this.#suspectedAt.set(name, performance.now())
    const onRefuted = ({ name }: Member): void => void this.#suspectedAt.delete(name)
    cluster.on('memberSuspected', onSuspected)
    cluster.on('memberRefuted', onRefuted)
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
        this.#describeSession(request, from),
      ),
    ]
    return () => {
      for (const cleanup of cleanups) cleanup()
      this.#suspectedAt.clear()
      cluster.off('memberRefuted', onRefuted)
      cluster.off('memberSuspected', onSuspected)
    }
  }

  #listenForRecovery(): (() => void)[] {
    const receive = (message: RecoveryMessage, { from }: { from: string }): void => {
      for (const { recovery } of this.#adaptersOf(message.namespace)) recovery?.receive(message, from)
    }
    const answerPolls = (
      topic: string,
      knows: (recovery: HubRecovery, id: string) => boolean,
    ): (() => void) =>
      this.inbound.respond(topic, isSessionQuery, (query) =>
        query.flatMap(([namespace, id]) =>
          this.#adaptersOf(namespace).flatMap(({ recovery }) => (recovery && knows(recovery, id) ? id : [])),
        ),
      )
    return [
      this.inbound.subscribe(RECOVERY_TOPIC, isRecoveryMessage, receive),
      this.inbound.respond(RECOVERY_TOPIC, isRecoveryMessage, receive),
      this.inbound.subscribe(RESTORED_TOPIC, isRestores, (restores, { from }) => {
        for (const [namespace, pid, version] of restores) {
          this.lastRestorers.set(pid, from)
          for (const { recovery } of this.#adaptersOf(namespace)) recovery?.recordRestored(pid, version)
        }
      }),
      answerPolls(LOCATE_TOPIC, (recovery, pid) => recovery.has(pid)),
      answerPolls(RESTORED_TOPIC, (recovery, version) => recovery.checkRestored(version)),
      this.inbound.respond(COPY_TOPIC, isCopyRequest, ({ namespace, to, after }, { from }) => {
        const adapter = this.#adaptersOf(namespace).find(({ announcement }) => announcement[1] === to)
        return adapter?.recovery?.sendCopies(from, after) ?? false
      }),
    ]
  }

  /** Lists the adapters of a namespace, or all adapters for a request that names none. */
  #adaptersOf(namespace: string | undefined): HubAdapter[] {
    return [...(namespace === undefined ? this.#allAdapters() : (this.#adapters.get(namespace) ?? []))]
  }

  async #describeSession(request: ResumeRequest, from: string): Promise<DisconnectedSession | null> {
    for (const { recovery } of this.#adaptersOf(request.namespace)) {
      const found = await recovery?.describeSession(request, from).catch(() => undefined)
      if (found !== undefined) return found
    }
    return null
  }
}
