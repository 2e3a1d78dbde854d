import type { AnyCluster } from '../../any-cluster.js'
import { attempt, codeOf, within } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import type { Member } from '../../common/member.js'
import { either, isAnything, oneOf } from '../../common/shapes.js'
import { after, clearInterval, performance, setInterval, sleep } from '../../common/timers.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { values } from '../common/values.js'
import type { Broken, Wanted } from './recovery.js'
import { Turns } from './turns.js'
import { type Answer, type Introduced, isAnswer, isIntroductions, isWanted, type Takes } from './wire.js'

/** Topic of the answers to requests of Socket.IO servers. */
export const ANSWERS = 'answers'
/** Topic by which a server asks for the session of a client that has come back to it from another server. */
export const SESSIONS = 'sessions'
const ALIVE = 'alive'
const SERVERS = 'servers'
/** How long adapters are batched before they are announced to a member: members often join together, and so do namespaces. */
const BATCH_DELAY_MS = 10
/** Delay before an unanswered announcement is retried. */
const RETRY_DELAY_MS = 1_000
/** Servers that a message names at most. */
const SERVERS_EACH = 1_000

/** Members of the last release answer an introduction with `true`. */
const isIntroducedBack = either(isIntroductions, oneOf(true))

/** The adapter of one Socket.IO namespace on one server, as far as the hub needs it. */
export interface HubAdapter {
  readonly introduction: Introduced
  /** Another member, `from`, has said that it runs the server `uid`. */
  meet(uid: string, from: string, takes: Takes): void
  answered(answer: Answer): void
  /** Forgets the servers that have gone, and waits for none of their answers. */
  forget(isGone: (run: string | undefined, from: string) => boolean): void
  /** A member has come, and its servers are not known yet. */
  expect(): void
  /** Hands a session to the server that its client reconnected to; undefined if the session is not here. */
  handOver(wanted: Wanted): Broken | undefined
  /** Fetches a session of this server from the member to which it went, unless that is this member, `self`. */
  follow(wanted: Wanted, self: string): Promise<Broken | undefined>
  /** Remembers that this member has given the session to the member `to`. */
  gone(wanted: Wanted, to: string): void
}

/**
 * What all adapters of a process have in common. A Socket.IO server has an adapter for each of its namespaces, and there may be thousands:
 * so the process has one heartbeat for all of them, and introduces them together.
 */
export class Hub {
  readonly #cluster: AnyCluster
  readonly space: Namespace
  readonly inbound: Inbound
  /** Paces the clients that recover their sessions. */
  readonly turns: Turns = new Turns()
  /** By Socket.IO namespace. */
  readonly #adapters = new Map<string, Set<HubAdapter>>()
  /** When each member last sent something. */
  readonly #lastSeen = new Map<string, number>()
  /** Adapters that are about to be introduced, by member. */
  readonly #introductions = new Map<string, Set<HubAdapter>>()
  #end: (() => void) | undefined
  #beat: { timer: NodeJS.Timeout; ms: number } | undefined

  constructor(cluster: AnyCluster, name: string) {
    this.#cluster = cluster
    this.space = cluster.namespace(name, { codec: values })
    this.inbound = new Inbound(this.space)
  }

  /** Adds an adapter. The shortest `heartbeatMs` of all adapters holds for all. */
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

  /** The id of a member, which is new after each of its starts; undefined for an unknown member. */
  idOf(name: string): string | undefined {
    return this.#cluster.member(name)?.id
  }

  /** Whether a member has neither left nor been declared dead. */
  isLive(name: string): boolean {
    const liveness = this.#cluster.member(name)?.liveness
    return liveness !== 'left' && liveness !== 'dead'
  }

  /** When a member last sent something. */
  lastSeenAt(member: string): number {
    return this.#lastSeen.get(member) ?? Number.NEGATIVE_INFINITY
  }

  /** Tells a member of adapters, soon and together with others. */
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

  /** Introduces an adapter to all members. Resolves when it knows their servers, or after `timeoutMs`. */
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
        const back = await this.inbound.request(member, SERVERS, some, isIntroducedBack)
        if (Array.isArray(back)) this.#meet(back, member)
        sent += SERVERS_EACH
      } catch (error) {
        // Else it has gone, or has no Socket.IO server.
        if (!['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_BUSY'].includes(codeOf(error))) return
        // The other member hangs, or this one is busy.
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
   * The adapters here of the same namespaces. Whoever took this member for dead while it stood still has forgotten them, and this member does
   * not learn that.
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
    // A member that was started anew has another id: what ran before under its name is gone.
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
    // A member does not ask itself: all its servers have just been looked at.
    for (const adapter of here) found ??= await adapter.follow(wanted, this.#cluster.self.name)
    if (found === undefined) return null
    for (const adapter of here) adapter.gone(wanted, from)
    return found
  }
}
