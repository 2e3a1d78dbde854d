import { attempt, codeOf, within } from '../../../common/errors.js'
import { BULK_TRIPS } from '../../../common/round-trips.js'
import { performance, sleep } from '../../../common/timers.js'
import { connectionless } from '../../../messages/connectionless.js'
import type { Sent } from '../../../messages/publisher.js'
import { COPY_TOPIC, type Hub, LOCATE_TOPIC, RECOVERY_TOPIC, RESTORED_TOPIC, SESSIONS_TOPIC } from '../hub.js'
import { isUnsendable } from '../wire.js'
import type { LoggedPacket } from './packet-log.js'
import {
  type CopyRequest,
  type DisconnectedSession,
  isSessionOrNull,
  isStrings,
  type LastPacket,
  type PacketCopy,
  type PacketNumbers,
  type RecoveryMessage,
  type ResumeRequest,
  type SessionHandover,
} from './wire.js'

/** How long a closing server waits for other servers to receive its sessions. */
const HANDOVER_TIMEOUT_MS = 1_000
const SESSIONS_PER_MESSAGE = 100
const PACKETS_PER_MESSAGE = 1_000
/** How long look-ups of sessions are collected, so that a mass reconnect sends few requests to each server. */
const QUERY_DELAY_MS = 10
const IDS_PER_QUERY = 200
/** How often a restore checks whether it can continue without the servers that have not answered. */
const SILENCE_CHECK_INTERVAL_MS = 250

const NOT_RECOVERABLE_WARNING = 'the session of a client could not be handed over to other servers'

/** Another server that may use connection state recovery. */
export interface RecoveryPeer {
  uid: string
  member: string
  /** Whether it runs release db5e3373, which restores sessions without announcing that. */
  isLegacy: boolean
  /** When it started or, if it is a legacy server, when it was discovered. */
  startedAt: number
  discoveredAt: number
}

/** What recovery needs of its adapter. */
export interface RecoveryHost {
  readonly namespace: string
  /** The topic on which legacy servers exchange handovers. */
  readonly legacyTopic: string
  readonly timeoutMs: number
  /** Undefined until the cluster has started. */
  hub(): Hub | undefined
  /** Whether Socket.IO has removed the namespace, as `cleanupEmptyChildNamespaces` does. */
  isRemoved(): boolean
  peers(): RecoveryPeer[]
  warn(error: unknown, what?: string): void
}

/** Each member's answer to a query: the IDs that it knows, or undefined if it is unreachable. */
type Answers = [member: string, ids: Promise<Set<string> | undefined>][]

/** Sends the messages and requests of recovery to the other servers of a namespace. */
export class Peers {
  readonly #host: RecoveryHost
  /** By topic: the query that is collecting IDs. */
  readonly #queries = new Map<string, { ids: string[]; answers: Promise<Answers> }>()

  constructor(host: RecoveryHost) {
    this.#host = host
  }

  get #hub(): Hub {
    return this.#host.hub() as Hub
  }

  all(): RecoveryPeer[] {
    return this.#host.peers()
  }

  /** The servers that are expected to answer requests for packets. */
  responsive(): RecoveryPeer[] {
    return this.all().filter(({ isLegacy, member }) => !isLegacy && !this.#hub.isKnownSilent(member))
  }

  memberOf(server: string | undefined): string | undefined {
    return this.all().find(({ uid }) => uid === server)?.member
  }

  /** Requests a session. Resolves with undefined if the member has none or is gone, and rejects at a timeout. */
  async fetchSession(member: string, request: ResumeRequest): Promise<DisconnectedSession | undefined> {
    const { timeoutMs } = this.#host
    try {
      return (
        (await this.#hub.inbound.request(member, SESSIONS_TOPIC, request, isSessionOrNull, { timeoutMs })) ??
        undefined
      )
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') return undefined
      this.#hub.recordFallback(member)
      throw error
    }
  }

  /** Resolves with the first member that reports a session, or with undefined if none does. */
  async locate(pid: string): Promise<string | undefined> {
    const answers = await this.#query(LOCATE_TOPIC, pid)
    return new Promise((resolve) => {
      const checks = answers
        .filter(([member]) => this.#hub.unresponsiveMs(member) < this.#host.timeoutMs)
        .map(async ([member, ids]) => (await ids)?.has(pid) && resolve(member))
      void Promise.all(checks).then(() => resolve(undefined))
    })
  }

  /**
   * Resolves with whether another server has restored a version of a session that was shared at the time `at`.
   * Rejects if a server that may have restored it does not answer. `isUntouched` returns whether no other server
   * has checked that version here.
   */
  async isRestored(version: string, at: number, isUntouched: () => boolean): Promise<boolean> {
    const answers = await this.#query(RESTORED_TOPIC, version)
    const awaited = new Set(answers.map(([member]) => member))
    const skipped = new Set(
      [...awaited].filter((member) => this.#hub.unresponsiveMs(member) > performance.now() - at),
    )
    let isRestored = false
    let isSettled = false
    const settled = Promise.all(
      answers.map(async ([member, answer]) => {
        if (skipped.has(member)) return
        const versions = await answer
        if (versions !== undefined) awaited.delete(member)
        if (versions?.has(version)) isRestored = true
      }),
    ).then(() => (isSettled = true))
    for (;;) {
      await within(settled, SILENCE_CHECK_INTERVAL_MS, 'a server has not answered').catch(() => {})
      if (isRestored || [...awaited].every((member) => skipped.has(member))) return isRestored
      if (isUntouched() && this.#isSilentMinority(awaited, at)) return false
      if (isSettled) throw new Error(`${[...awaited]} may have restored the session, and did not answer`)
    }
  }

  /**
   * Whether these members are silent, and could not have restored a session from the time `at` without a check
   * here. They must have known this server, and be a minority, or both sides of a partition would restore it.
   */
  #isSilentMinority(members: Set<string>, at: number): boolean {
    const known = this.all().filter(({ isLegacy, discoveredAt }) => !isLegacy && discoveredAt < at)
    const silent = known.filter(({ member }) => members.has(member) && this.#hub.isKnownSilent(member))
    return (
      new Set(silent.map(({ member }) => member)).size === members.size && 2 * silent.length <= known.length
    )
  }

  #query(topic: string, id: string): Promise<Answers> {
    let query = this.#queries.get(topic)
    if (query === undefined || query.ids.length >= IDS_PER_QUERY) {
      const ids: string[] = []
      const answers = sleep(QUERY_DELAY_MS).then((): Answers => {
        if (this.#queries.get(topic)?.ids === ids) this.#queries.delete(topic)
        const peers = this.all().filter(({ isLegacy }) => !isLegacy)
        return peers.map(({ member }) => [member, this.#queryMember(member, topic, ids)])
      })
      query = { ids, answers }
      this.#queries.set(topic, query)
    }
    query.ids.push(id)
    return query.answers
  }

  async #queryMember(member: string, topic: string, ids: string[]): Promise<Set<string> | undefined> {
    const { namespace, timeoutMs } = this.#host
    // Session IDs are secrets, and need the forward secrecy of a stream.
    const options = topic === LOCATE_TOPIC ? { timeoutMs } : connectionless({ timeoutMs })
    try {
      return new Set(await this.#hub.inbound.request(member, topic, { namespace, ids }, isStrings, options))
    } catch (error) {
      const isLate = ['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_BUSY'].includes(codeOf(error))
      // Otherwise the server has closed or exited.
      if (!isLate && this.#hub.unreachableAt(member) === undefined) return new Set()
      this.#hub.recordFallback(member)
      return undefined
    }
  }

  /** Has a server send copies of its packets. Resolves when they have arrived, with whether it sent them. */
  async requestCopies({ uid, member }: RecoveryPeer, after?: PacketNumbers): Promise<boolean> {
    const { namespace, timeoutMs } = this.#host
    const request: CopyRequest = { namespace, to: uid, after }
    return (
      (await this.#hub.space.request(member, COPY_TOPIC, request, { timeoutMs }).catch(() => false)) === true
    )
  }

  async sendPackets(
    member: string,
    packets: LoggedPacket[],
    toCopy: (packet: LoggedPacket) => PacketCopy,
  ): Promise<void> {
    // A packet that cannot be sent leaves a gap, which the receiver notices.
    await sendInBatches(packets, PACKETS_PER_MESSAGE, (batch) =>
      this.#send(member, { packets: batch.map(toCopy) }),
    )
  }

  sendSenders(member: string, all: LastPacket[]): Promise<void> {
    return sendInBatches(all, PACKETS_PER_MESSAGE, (senders) => this.#send(member, { senders }))
  }

  forwardHandover(member: string, whole: SessionHandover): Promise<void> {
    return this.#sendHandover(whole, (handover) => this.#send(member, { handover }))
  }

  /** Broadcasts the handovers of this server, and resolves when the other servers have received them. */
  async broadcastHandovers(handovers: SessionHandover[]): Promise<void> {
    const hub = this.#hub
    let last: Sent | undefined
    const broadcast = (handover: SessionHandover): void => {
      last = handover.isForLegacy
        ? hub.space.broadcast(this.#host.legacyTopic, handover)
        : this.#broadcast({ handover })
    }
    await Promise.all(handovers.map((whole) => this.#sendHandover(whole, broadcast)))
    const timeoutMs = hub.roundTrips.timeoutMs(HANDOVER_TIMEOUT_MS, { trips: BULK_TRIPS })
    const reached = await last?.reached({ timeoutMs })
    if (reached !== undefined && reached.members < reached.of) hub.recordFallback()
  }

  announceRestored(pid: string, version: string): void {
    attempt(() => this.#broadcast({ restored: [pid, version] }))
  }

  #sendHandover(whole: SessionHandover, send: (part: SessionHandover) => unknown): Promise<void> {
    let common = whole
    const sendPart = (sessions: SessionHandover['sessions']): unknown => {
      const omitOrder = (): void => {
        common = { ...whole, heard: [], order: [], first: whole.first + whole.order.length + 1 }
      }
      const sending = send({ ...common, sessions })
      return sending instanceof Promise ? sending.then(omitOrder) : omitOrder()
    }
    return sendInBatches(whole.sessions, SESSIONS_PER_MESSAGE, sendPart, (error) =>
      this.#host.warn(error, NOT_RECOVERABLE_WARNING),
    )
  }

  #broadcast(message: Omit<RecoveryMessage, 'namespace'>): Sent {
    return this.#hub.space.broadcast(RECOVERY_TOPIC, { ...message, namespace: this.#host.namespace })
  }

  async #send(member: string, message: Omit<RecoveryMessage, 'namespace'>): Promise<void> {
    const { namespace, timeoutMs } = this.#host
    // Unlike `send`, a request resolves only after the receiver has handled the message.
    await this.#hub.space.request(member, RECOVERY_TOPIC, { ...message, namespace }, { timeoutMs })
  }
}

/**
 * Sends items in batches. A batch that is too large or cannot be encoded is halved, so that one bad item does
 * not hold back the others. If `send` is synchronous, all batches are sent before this function returns.
 */
async function sendInBatches<T>(
  items: T[],
  sizeMax: number,
  send: (batch: T[]) => unknown,
  onSkipped?: (error: unknown) => void,
): Promise<void> {
  for (let sent = 0, size = sizeMax; sent < items.length; ) {
    const batch = items.slice(sent, sent + size)
    try {
      const sending = send(batch)
      if (sending !== undefined) await sending
      size = Math.min(size + Math.ceil(size / 4), sizeMax)
    } catch (error) {
      if (!isUnsendable(error)) throw error
      size = Math.ceil(batch.length / 2)
      if (batch.length > 1) continue
      onSkipped?.(error)
    }
    sent += batch.length
  }
}
