import type { AnyCluster } from '../../any-cluster.js'
import { attempt, codeOf, within } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import type { Member } from '../../common/member.js'
import { isAnything } from '../../common/shapes.js'
import { after, clearInterval, performance, setInterval, sleep } from '../../common/timers.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { values } from '../common/values.js'
import type { Broken, Wanted } from './recovery.js'
import { Turns } from './turns.js'
import { type Answer, type Introduced, isAnswer, isIntroductions, isWanted, type Takes } from './wire.js'

/** Topic for responses to Socket.IO requests. */
export const ANSWERS = 'answers'
/** Topic on which a server requests the session of a client that has reconnected from another server. */
export const SESSIONS = 'sessions'
const ALIVE = 'alive'
const SERVERS = 'servers'
/**
 * How long adapters are batched before they are announced to a member, because members and namespaces often
 * appear together.
 */
const BATCH_DELAY_MS = 10
/** Delay before an unanswered announcement is retried. */
const RETRY_DELAY_MS = 1_000
/** Maximum number of servers in one announcement. */
const SERVERS_EACH = 1_000

/**
 * The methods that the hub calls on each adapter. An adapter serves one Socket.IO namespace on one server.
 */
export interface HubAdapter {
  readonly introduction: Introduced
  /** Records that the member `from` runs the server `uid`. */
  meet(uid: string, from: string, takes: Takes): void
  /** Handles a response that this member received. Ignores it if it is for another adapter. */
  answered(answer: Answer): void
  /** Removes the servers that match `isGone`, and stops waiting for their responses. */
  forget(isGone: (run: string | undefined, from: string) => boolean): void
  /** Sends all packets to all servers for `JOIN_GRACE_MS`, because some servers may not be known yet. */
  expect(): void
  /**
   * Removes and returns the session of a client that has reconnected elsewhere; undefined if the session is
   * not here.
   */
  handOver(wanted: Wanted): Broken | undefined
  /**
   * Fetches a session that originated on this server from the member that took it last, unless that is this
   * member, `self`.
   */
  follow(wanted: Wanted, self: string): Promise<Broken | undefined>
  /** Records that the member `to` has taken a session that originated on this server. */
  gone(wanted: Wanted, to: string): void
}

/**
 * Shares heartbeats, announcements and responders between the adapters of one process. Socket.IO creates an
 * adapter per namespace, and there can be thousands.
 */
export class Hub {
  readonly #cluster: AnyCluster
  readonly space: Namespace
  readonly inbound: Inbound
  /** Paces the clients that recover their sessions. */
  readonly turns: Turns = new Turns()
  /** The local adapters, by Socket.IO namespace. */
  readonly #adapters = new Map<string, Set<HubAdapter>>()
  /** When each member last sent a heartbeat or an announcement. */
  readonly #lastSeen = new Map<string, number>()
  /** The adapters that are batched for announcement, by recipient. */
  readonly #introductions = new Map<string, Set<HubAdapter>>()
  #end: (() => void) | undefined
  #beat: { timer: NodeJS.Timeout; ms: number } | undefined

  constructor(cluster: AnyCluster, name: string) {
    this.#cluster = cluster
    this.space = cluster.namespace(name, { codec: values })
    this.inbound = new Inbound(this.space)
  }

  /** Adds an adapter. The shared heartbeat uses the shortest `heartbeatMs` of all adapters. */
  add(adapter: HubAdapter, heartbeatMs: number): void {
    const [namespace] = adapter.introduction
    getOrMake(this.#adapters, namespace, () => new Set()).add(adapter)
    this.#end ??= this.#listen()
    if (this.#beat !== undefined && this.#beat.ms <= heartbeatMs) return
    clearInterval(this.#beat?.timer)
    const heartbeat = (): unknown => attempt(() => this.space.broadcast(ALIVE, true))
    this.#beat = { ms: heartbeatMs, timer: setInterval(heartbeat, heartbeatMs).unref() }
  }

  remove(adapter: HubAdapter): void {
    const [namespace] = adapter.introduction
    const adapters = this.#adapters.get(namespace)
    if (adapters?.delete(adapter) && adapters.size === 0) this.#adapters.delete(namespace)
    if (this.#adapters.size > 0) return
    clearInterval(this.#beat?.timer)
    this.#beat = undefined
    this.#end?.()
    this.#end = undefined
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

  /** Returns when a member last sent a heartbeat or an announcement. */
  lastSeenAt(member: string): number {
    return this.#lastSeen.get(member) ?? Number.NEGATIVE_INFINITY
  }

  /** Announces adapters to a member, in a batch that is sent after `BATCH_DELAY_MS`. */
  introduce(member: string, adapters: Iterable<HubAdapter>): void {
    const waiting = this.#introductions.get(member) ?? new Set()
    for (const adapter of adapters) waiting.add(adapter)
    if (this.#introductions.has(member)) return
    this.#introductions.set(member, waiting)
    after(BATCH_DELAY_MS, () => {
      this.#introductions.delete(member)
      void this.#send(member, [...waiting])
    }).unref()
  }

  /**
   * Announces an adapter to all members. Resolves when they have responded with their servers, or after
   * `timeoutMs`.
   */
  async introduceToAll(adapter: HubAdapter, timeoutMs: number): Promise<void> {
    // After the member has stopped, the server continues alone.
    const members = attempt(() => this.#cluster.members({ liveness: 'alive' })) ?? []
    const sent = members.map(({ name }) => this.#send(name, [adapter]))
    await within(Promise.all(sent), timeoutMs, 'a member has not answered').catch(() => {})
  }

  *#all(): Generator<HubAdapter> {
    for (const adapters of this.#adapters.values()) yield* adapters
  }

  async #send(member: string, adapters: HubAdapter[]): Promise<void> {
    const introductions = adapters.map(({ introduction }) => introduction)
    if (member === this.#cluster.self.name) {
      this.#meet([...introductions, ...this.#beside(introductions)], member)
      return
    }
    for (let sent = 0; sent < introductions.length; ) {
      try {
        const some = introductions.slice(sent, sent + SERVERS_EACH)
        this.#meet(await this.inbound.request(member, SERVERS, some, isIntroductions), member)
        sent += SERVERS_EACH
      } catch (error) {
        // Any other error means that the member is gone, or has no Socket.IO server.
        if (!['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_BUSY'].includes(codeOf(error))) return
        // The other member is unresponsive, or this one is overloaded.
        await sleep(RETRY_DELAY_MS)
      }
    }
  }

  #meet(introductions: readonly Introduced[], from: string): void {
    this.#lastSeen.set(from, performance.now())
    for (const [namespace, uid, takes] of introductions) {
      for (const adapter of this.#adapters.get(namespace) ?? []) adapter.meet(uid, from, takes)
    }
  }

  /**
   * Lists the local adapters of the announced namespaces, as the response. The sender may have declared this
   * member dead during a pause and forgotten its servers, without this member noticing.
   */
  #beside(introductions: readonly Introduced[]): Introduced[] {
    const namespaces = new Set(introductions.map(([namespace]) => namespace))
    return [...namespaces].flatMap((namespace) =>
      [...(this.#adapters.get(namespace) ?? [])].map(({ introduction }) => introduction),
    )
  }

  #listen(): () => void {
    const cluster = this.#cluster
    const gone = ({ id, name }: Member): void => {
      this.#lastSeen.delete(name)
      for (const adapter of this.#all()) adapter.forget((run) => run === id)
    }
    // A restarted member has a new ID, so remove the servers of its previous instance.
    const came = ({ name, id }: Member): void => {
      for (const adapter of this.#all()) {
        adapter.forget((run, from) => from === name && run !== id)
        adapter.expect()
      }
      this.introduce(name, this.#all())
    }
    cluster.on('memberDied', gone).on('memberLeft', gone)
    cluster.on('memberJoined', came).on('memberRevived', came)
    const ends = [
      this.inbound.subscribe(ALIVE, isAnything, (_payload, { from }) =>
        this.#lastSeen.set(from, performance.now()),
      ),
      this.inbound.respond(SERVERS, isIntroductions, (introductions, { from }) => {
        this.#meet(introductions, from)
        return this.#beside(introductions)
      }),
      this.inbound.subscribe(ANSWERS, isAnswer, (answer) => {
        for (const adapter of this.#all()) adapter.answered(answer)
      }),
      this.inbound.respond(SESSIONS, isWanted, (wanted, { from }) => this.#handOver(wanted, from)),
    ]
    return () => {
      for (const end of ends) end()
      cluster.off('memberDied', gone).off('memberLeft', gone)
      cluster.off('memberJoined', came).off('memberRevived', came)
    }
  }

  async #handOver(wanted: Wanted, from: string): Promise<Broken | null> {
    const here = [...this.#all()]
    let found: Broken | undefined
    for (const adapter of here) found ??= adapter.handOver(wanted)
    // Skip sessions that this member took itself, because the loop above has checked all its servers.
    for (const adapter of here) found ??= await adapter.follow(wanted, this.#cluster.self.name)
    if (found === undefined) return null
    for (const adapter of here) adapter.gone(wanted, from)
    return found
  }
}
