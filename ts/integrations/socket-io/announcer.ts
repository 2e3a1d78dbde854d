import type { AnyCluster } from '../../any-cluster.ts'
import { attempt } from '../../common/errors.ts'
import { classifyFailure, isAbsent, isUnanswered } from '../../common/peer-failure.ts'
import { after, clearInterval, performance, setInterval, sleep } from '../../common/timers.ts'
import { connectionless } from '../../messages/connectionless.ts'
import type { Inbound } from '../../messages/inbound.ts'
import type { MemberLiveness } from './liveness.ts'
import type { AdapterRegistry, HubAdapter } from './registry.ts'
import { type Announcement, isAnnouncements } from './wire.ts'

const ANNOUNCE_TOPIC = 'servers'
/** Delay before an unanswered announcement is retried. */
const ANNOUNCE_RETRY_DELAY_MS = 1_000
/** Maximum number of servers in one announcement. */
const SERVERS_PER_MESSAGE = 1_000
/** The interval between discoveries that no call waits for, while namespaces open in quick succession. */
const DISCOVERY_INTERVAL_MS = 100
/** How often a discovery checks whether the members that have not answered are known to be silent. */
const DISCOVERY_CHECK_INTERVAL_MS = 50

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
  answered: PromiseWithResolvers<void>
}

/** What the announcer needs of the hub. */
interface AnnouncerHub {
  readonly inbound: Inbound
  readonly members: MemberLiveness
  readonly adapters: AdapterRegistry
}

/** Announces the adapters of one process to the other members, and discovers their adapters in return. */
export class Announcer {
  readonly #cluster: AnyCluster
  readonly #hub: AnnouncerHub
  /** By member name: the local adapters that are waiting to be announced to that member. */
  readonly #pendingAnnouncements = new Map<string, Batch>()
  /** The adapters whose discovery has not started. */
  #opened: { adapters: HubAdapter[]; discovery: Discovery } | undefined
  #lastDiscoveryAt = Number.NEGATIVE_INFINITY
  /** The adapters that have not closed. A closed one can stay in the hub to finish its requests. */
  readonly #open = new Set<HubAdapter>()
  #closing = new AbortController()

  constructor(cluster: AnyCluster, hub: AnnouncerHub) {
    this.#cluster = cluster
    this.#hub = hub
  }

  /** Answers the announcements of other members, until the returned function is called. */
  listen(): () => void {
    return this.#hub.inbound.respond(ANNOUNCE_TOPIC, isAnnouncements, (announcements, { from }) => {
      this.#addServers(announcements, from)
      return this.#localAnnouncements(announcements)
    })
  }

  /** Cancels the announcements once all adapters have closed, because an open request would delay the leave. */
  recordClosed(adapter: HubAdapter): void {
    if (!this.#open.delete(adapter) || this.#open.size > 0) return
    this.#closing.abort()
    this.#closing = new AbortController()
  }

  /** Whether a new announcement may have to wait for an earlier one. */
  get isAnnouncing(): boolean {
    return (
      this.#pendingAnnouncements.size > 0 || performance.now() - this.#lastDiscoveryAt < DISCOVERY_INTERVAL_MS
    )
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
    if (!adapter.isClosed) this.#open.add(adapter)
    if (this.#opened === undefined) {
      const adapters: HubAdapter[] = []
      // After the member has stopped, the server continues alone.
      const awaited = new Set(attempt(() => this.#cluster.members())?.map(({ name }) => name))
      const started = Promise.withResolvers<void>()
      const start = (): void => started.resolve()
      const timer = after(DISCOVERY_INTERVAL_MS, start).unref()
      const answered = started.promise.then(() => {
        timer.cancel()
        this.#lastDiscoveryAt = performance.now()
        this.#opened = undefined
        return Promise.all(
          [...awaited].map((name) => this.#announce(name, adapters).then(() => awaited.delete(name))),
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
    const givenUp = Promise.withResolvers<void>()
    const timer = setInterval(() => {
      const isLate = performance.now() - startedAt >= timeoutMs
      if (isLate || [...awaited].every((name) => this.#hub.members.isKnownSilent(name))) givenUp.resolve()
    }, DISCOVERY_CHECK_INTERVAL_MS)
    await Promise.race([answered, givenUp.promise])
    clearInterval(timer)
    if (awaited.size > 0) this.#hub.members.recordFallback()
  }

  /** Announces all adapters to a member that has joined or returned. */
  announceTo(member: string): void {
    this.#opened?.discovery.awaited.add(member)
    void this.#announce(member, this.#hub.adapters.all())
  }

  /** Announces adapters to a member, immediately or in the next batch. Resolves when it has answered or is gone. */
  #announce(member: string, adapters: Iterable<HubAdapter>): Promise<void> {
    const isSending = this.#pendingAnnouncements.has(member)
    const next = this.#pendingAnnouncements.getOrInsertComputed(member, () => ({
      adapters: new Set<HubAdapter>(),
      answered: Promise.withResolvers<void>(),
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
      next.answered = Promise.withResolvers()
      await this.#sendAnnouncements(member, adapters)
      answered.resolve()
    } while (next.adapters.size > 0)
    this.#pendingAnnouncements.delete(member)
  }

  /** Omits adapters that have closed while their announcement waited for a batch or a retry. */
  #announcementsOf(adapters: HubAdapter[]): Announcement[] {
    return adapters.filter((adapter) => this.#open.has(adapter)).map(({ announcement }) => announcement)
  }

  async #sendAnnouncements(member: string, adapters: HubAdapter[]): Promise<void> {
    if (member === this.#cluster.self.name) {
      const announcements = this.#announcementsOf(adapters)
      this.#addServers([...announcements, ...this.#localAnnouncements(announcements)], member)
      return
    }
    for (let sent = 0; sent < adapters.length && this.#open.size > 0;) {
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
    const servers = await this.#hub.inbound.request(member, ANNOUNCE_TOPIC, own, isAnnouncements, options)
    this.#addServers(servers, member)
    return servers
  }

  #addServers(announcements: readonly Announcement[], from: string): void {
    for (const announcement of announcements) {
      for (const adapter of this.#hub.adapters.of(announcement[0])) adapter.addServer(announcement, from)
    }
  }

  /**
   * Builds the response to an announcement: the local adapters of the same Socket.IO namespaces. They are
   * always listed, because the sender may have declared this member dead during a pause and forgotten its
   * servers.
   */
  #localAnnouncements(announcements: readonly Announcement[]): Announcement[] {
    const namespaces = new Set(announcements.map(([namespace]) => namespace))
    return [...namespaces].flatMap((namespace) => this.#announcementsOf(this.#hub.adapters.of(namespace)))
  }
}
