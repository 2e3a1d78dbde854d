import { BoundedMap } from '../../../common/bounded.ts'
import { attempt } from '../../../common/errors.ts'
import { classifyFailure } from '../../../common/peer-failure.ts'
import type { LimitReached } from '../../../common/reached-limits.ts'
import type { RoundTrips } from '../../../common/round-trips.ts'
import { connectionless } from '../../../messages/connectionless.ts'
import type { Inbound } from '../../../messages/inbound.ts'
import type { Namespace } from '../../../namespace.ts'
import { isPart } from '../../common/parts.ts'
import { type DirectSender, MessageReader } from '../large-messages.ts'
import type { MemberLiveness } from '../liveness.ts'
import { EventLoopPacer } from '../turns.ts'
import type { Announcement } from '../wire.ts'
import { Batcher } from './batcher.ts'
import { Poller } from './polls.ts'
import {
  type DisconnectedSession,
  isCopyRequest,
  isRecoveryMessage,
  isRestores,
  isSessionQuery,
  isSessionRequest,
  isStrings,
  type PacketNumbers,
  type RecoveryMessage,
  type Restore,
  type SessionQuery,
  type SessionRequest,
} from './wire.ts'

/** Topic on which a server requests the session of a client that has reconnected from another server. */
export const SESSIONS_TOPIC = 'sessions'
/** Topic on which a server queries which member has a session. */
export const LOCATE_TOPIC = 'locate'
/** Topic on which a server announces restores, and checks that no other has restored a handed-over session. */
export const RESTORED_TOPIC = 'restored'
/** Topic on which a server queries which versions have been restored. Unlike a check, that cancels no attempt. */
export const SUPERSEDED_TOPIC = 'stale'
/** Topic on which a server requests the packets that it lacks. */
export const COPY_TOPIC = 'copy'
/** Topic for handovers and copies of packets. */
export const RECOVERY_TOPIC = 'recovery'
/** Topic for the copy of a packet that needs parts. */
export const PARTS_TOPIC = 'recovery parts'
/** Maximum number of sessions whose last restore is remembered; the oldest are forgotten first. */
const RESTORERS_MAX = 100_000
/** The interval between the broadcasts that announce the restores of a mass reconnect. */
const RESTORES_INTERVAL_MS = 25

/** How an adapter serves the connection state recovery of other servers. */
export interface HubRecovery {
  has(pid: string): boolean
  isRestored(version: string): boolean
  /** Answers a server that is about to restore this version of a session. */
  checkRestored(version: string): boolean
  recordRestored(pid: string, version: string): void
  /** Returns the session of a client that has reconnected elsewhere; undefined if it is not here. */
  describeSession(request: SessionRequest): Promise<DisconnectedSession | undefined>
  receive(message: RecoveryMessage, from: string): void
  /** Answers a request for packets. Resolves with false if this server has closed, or lacks a part of the history. */
  sendCopies(member: string, after: PacketNumbers | undefined): Promise<boolean>
}

interface RecoveringAdapter {
  readonly announcement: Announcement
  readonly recovery: HubRecovery | undefined
}

/** What recovery needs of the hub. */
interface HubParts {
  readonly cluster: object
  readonly direct: DirectSender
  readonly space: Namespace
  readonly inbound: Inbound
  readonly roundTrips: RoundTrips
  readonly members: MemberLiveness
  readonly adapters: { of(namespace: string): RecoveringAdapter[] }
}

/** Routes the messages of connection state recovery for all namespaces of one process. */
export class RecoveryHub {
  readonly #hub: HubParts
  readonly space: Namespace
  readonly inbound: Inbound
  readonly roundTrips: RoundTrips
  readonly direct: DirectSender
  readonly limitReached: LimitReached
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
  /** By topic and timeout. */
  readonly #pollers = new Map<string, Poller>()

  constructor(hub: HubParts, limitReached: LimitReached) {
    this.#hub = hub
    this.space = hub.space
    this.inbound = hub.inbound
    this.roundTrips = hub.roundTrips
    this.direct = hub.direct
    this.limitReached = limitReached
  }

  isKnownSilent(member: string): boolean {
    return this.#hub.members.isKnownSilent(member)
  }

  recordFallback(member?: string): void {
    this.#hub.members.recordFallback(member)
  }

  /** Returns the poller that all namespaces share for `LOCATE_TOPIC`, `RESTORED_TOPIC` or `SUPERSEDED_TOPIC`. */
  pollerOf(topic: string, timeoutMs: number): Poller {
    const create = (): Poller =>
      new Poller({
        query: (member, query) => this.#querySessions(member, topic, query, timeoutMs),
        silenceOf: (member, waitedMs) => {
          const unresponsiveMs = this.#hub.members.unresponsiveMs(member)
          const lateMs = Math.max(
            unresponsiveMs,
            waitedMs - this.roundTrips.timeoutMs(0, { member, trips: 3 }),
          )
          return {
            unresponsiveMs,
            overdueMs: this.#hub.members.isAlive(member) ? lateMs : Number.POSITIVE_INFINITY,
          }
        },
      })
    return this.#pollers.getOrInsertComputed(`${topic} ${timeoutMs}`, create)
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
      const failure = classifyFailure(error)
      if (failure === 'no-responder') return []
      // The poll waits for the event of a member that is gone, which decides what its servers may have restored.
      if (failure !== 'gone') this.recordFallback(member)
      return undefined
    }
  }

  /** Serves the other servers, until the returned functions are called. */
  listen(): (() => void)[] {
    const receive = (message: RecoveryMessage, { from }: { from: string }): void => {
      for (const { recovery } of this.#hub.adapters.of(message.namespace)) recovery?.receive(message, from)
    }
    const largeCopies = new MessageReader(this.#hub.cluster, this.inbound, isRecoveryMessage)
    const answerPolls = (
      topic: string,
      knows: (recovery: HubRecovery, id: string) => boolean,
    ): (() => void) =>
      this.inbound.respond(topic, isSessionQuery, (query) =>
        query.flatMap(([namespace, id]) =>
          this.#hub.adapters
            .of(namespace)
            .flatMap(({ recovery }) => (recovery && knows(recovery, id) ? id : [])),
        ),
      )
    return [
      this.inbound.respond(SESSIONS_TOPIC, isSessionRequest, (request) => this.#describeSession(request)),
      this.inbound.subscribe(RECOVERY_TOPIC, isRecoveryMessage, receive),
      this.inbound.respond(RECOVERY_TOPIC, isRecoveryMessage, receive),
      this.inbound.respond(PARTS_TOPIC, isPart, (part, sender) => {
        const message = largeCopies.read(part)
        if (message !== undefined) receive(message, sender)
      }),
      this.inbound.subscribe(RESTORED_TOPIC, isRestores, (restores, { from }) => {
        for (const [namespace, pid, version] of restores) {
          this.lastRestorers.set(pid, from)
          for (const { recovery } of this.#hub.adapters.of(namespace)) recovery?.recordRestored(pid, version)
        }
      }),
      answerPolls(LOCATE_TOPIC, (recovery, pid) => recovery.has(pid)),
      answerPolls(RESTORED_TOPIC, (recovery, version) => recovery.checkRestored(version)),
      answerPolls(SUPERSEDED_TOPIC, (recovery, version) => recovery.isRestored(version)),
      this.inbound.respond(COPY_TOPIC, isCopyRequest, ({ namespace, to, after }, { from }) => {
        const adapter = this.#hub.adapters.of(namespace).find(({ announcement }) => announcement[1] === to)
        return adapter?.recovery?.sendCopies(from, after) ?? false
      }),
    ]
  }

  async #describeSession(request: SessionRequest): Promise<DisconnectedSession | null> {
    for (const { recovery } of this.#hub.adapters.of(request.namespace)) {
      const found = await recovery?.describeSession(request).catch(() => undefined)
      if (found !== undefined) return found
    }
    return null
  }
}
