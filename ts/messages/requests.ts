import { LocalStatus } from '../addon/codes.ts'
import type { MemberEvent } from '../addon/packed.ts'
import { offAbort, onAbort } from '../common/abort.ts'
import { beginWait, endWait } from '../common/alive.ts'
import { AbortError, attempt, callAddon, fromNative, HearsayError, stoppedError } from '../common/errors.ts'
import { performance } from '../common/timers.ts'
import type { NativeCluster } from '../native.ts'
import { Cancellation, type Cancellations } from './cancellation.ts'
import type { AnswerMessage, RequestMessage } from './dispatcher.ts'
import type { Incoming } from './envelope.ts'

/** A responder's answer, still encoded. */
export interface Reply {
  /** One of `Status`. */
  status: number
  bytes: Uint8Array
  /** Number of requests that are running or queued at the responder; default 0. */
  load?: number
}

/**
 * How long the load that a member reported in an answer stays valid. The request's latency is used instead if
 * that is longer. Without expiry, a member that was busy once would get no requests while others have
 * capacity.
 */
const REPORTED_LOAD_TTL_MS = 1_000

/** What {@link Requests} needs from its cluster. */
export interface RequestsHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** The name of this member. */
  name: string
  /** Sends the queued request or answer, no later than the end of this event loop turn. */
  flushBatched(): void
  /** Calls `act` once the answers that have arrived by now are dispatched. */
  afterReads(act: () => void): void
  /** Runs the responder for another member's request. Never rejects. */
  respond(message: RequestMessage): Promise<Reply>
  /** Runs the responder for this member's own request. Never rejects. */
  respondLocally(message: Incoming, call: Cancellation): Promise<Reply>
  cancellations: Cancellations
  /** Logs and counts an answer that the addon rejected, and returns an error reply to send instead. */
  unsendableReply(topic: string, error: unknown): Reply
}

/** How a request is sent. */
export interface Delivery {
  /** The encoded trace context. */
  context?: string | undefined
  /** Whether the request opens no stream if it fits in a datagram. */
  isConnectionless?: boolean
  /** Whether the request runs even after its caller has stopped waiting. */
  runsLate?: boolean
}

/** A request from this member that has no outcome yet. */
interface PendingRequest {
  peer: PeerLoad
  timeoutMs: number
  runsLate: boolean
  /** The responder's side of a request to this member itself. */
  localCall: Cancellation | undefined
  /** When the request was sent, by `performance.now()`. */
  sentAt: number
  resolve(reply: Reply): void
  reject(error: Error): void
  /** Detaches from the caller's signal. */
  removeAbortListener: (() => void) | undefined
}

/** The load-balancing statistics of a member that has been sent requests. */
interface PeerLoad {
  name: string
  /** Number of requests to the peer that have no outcome yet. */
  inFlight: number
  /**
   * How many requests were running or queued at the peer, as its last answer reported. The report is ignored
   * after `loadExpiresAt`.
   */
  load: number
  loadExpiresAt: number
  /**
   * Whether the peer has died or left. This record is then deleted once no request to the peer is pending.
   */
  isGone: boolean
}

/**
 * Point-to-point RPC: holds the promises of outbound requests, and passes inbound requests to responders. The
 * addon assigns ids, retransmits, times out and deduplicates, so each request runs at most once.
 */
export class Requests {
  readonly #host: RequestsHost
  /** The outbound requests that have no outcome yet, by request id. */
  readonly #pending = new Map<number, PendingRequest>()
  readonly #peers = new Map<string, PeerLoad>()

  constructor(host: RequestsHost) {
    this.#host = host
  }

  /**
   * Sends a request. `bytes` must not change during this turn of the event loop. Throws or rejects with
   * `ERR_HEARSAY_UNKNOWN_MEMBER`, `ERR_HEARSAY_BUSY`, `ERR_HEARSAY_TIMEOUT`, `ERR_HEARSAY_STOPPED` or an
   * `AbortError`.
   */
  send(
    member: string,
    topic: string,
    bytes: Uint8Array,
    timeoutMs: number,
    signal: AbortSignal | undefined,
    { context, isConnectionless, runsLate = false }: Delivery = {},
  ): Promise<Reply> {
    if (signal?.aborted) throw new AbortError(signal.reason)
    const id = callAddon(this.#host.native(), (n) =>
      n.request(member, topic, bytes, timeoutMs, context, isConnectionless),
    )
    const peer = this.#peers.get(member) ?? {
      name: member,
      inFlight: 0,
      load: 0,
      loadExpiresAt: 0,
      isGone: false,
    }
    if (peer.inFlight++ === 0) this.#peers.set(member, peer)
    beginWait()
    return new Promise((resolve, reject) => {
      const sentAt = performance.now()
      const pending: PendingRequest = {
        peer,
        timeoutMs,
        runsLate,
        localCall: member === this.#host.name ? new Cancellation(this.#host.cancellations) : undefined,
        sentAt,
        resolve,
        reject,
        removeAbortListener: undefined,
      }
      this.#pending.set(id, pending)
      if (signal !== undefined) {
        const abort = (): void => this.#failRequest(id, new AbortError(signal.reason, true))
        onAbort(signal, abort)
        pending.removeAbortListener = () => offAbort(signal, abort)
      }
      if (pending.localCall === undefined) {
        this.#host.flushBatched()
        return
      }
      const message = { from: member, topic, bytes: Buffer.from(bytes), context }
      void this.#host.respondLocally(message, pending.localCall).then((reply) => {
        // Copied, because the responder may reuse the buffer of its answer.
        const copy = { ...reply, bytes: Buffer.from(reply.bytes) }
        const pending = this.#takePending(id)
        if (pending === undefined) return
        this.#cancelInAddon(id)
        recordLoad(pending, reply.load ?? 0)
        pending.resolve(copy)
      })
    })
  }

  /** Removes a request from the table and returns it, if it is still pending. */
  #takePending(id: number): PendingRequest | undefined {
    const pending = this.#pending.get(id)
    if (pending === undefined) return undefined
    this.#pending.delete(id)
    endWait()
    pending.removeAbortListener?.()
    const { peer } = pending
    peer.inFlight--
    if (peer.isGone) this.#deleteIfIdle(peer)
    return pending
  }

  /** Rejects a request if it is still pending, and tells its responder unless it must run late. */
  #failRequest(id: number, error: Error): void {
    const pending = this.#takePending(id)
    if (pending === undefined) return
    pending.reject(error)
    if (pending.runsLate) {
      this.#cancelInAddon(id)
      return
    }
    attempt(() => this.#host.native().abandonRequest(id))
    pending.localCall?.cancel()
  }

  #cancelInAddon(id: number): void {
    attempt(() => this.#host.native().endRequest(id))
  }

  /** Estimates a member's load: the requests in flight from here, plus the load that it reported recently. */
  load(member: string): number {
    const peer = this.#peers.get(member)
    if (peer === undefined) return 0
    return peer.load > 0 && performance.now() < peer.loadExpiresAt ? peer.inFlight + peer.load : peer.inFlight
  }

  /** Settles the promise of an outbound request, or cancels an inbound one. */
  handleAnswer({ id, status, load, bytes }: AnswerMessage): void {
    if (status === LocalStatus.abandoned) {
      this.#host.cancellations.handleAbandoned(id)
      return
    }
    if (status === LocalStatus.silent) {
      this.#host.afterReads(() => attempt(() => this.#host.native().repeatRequests()))
      return
    }
    const pending = this.#pending.get(id)
    if (pending === undefined) return
    const { peer, timeoutMs } = pending
    if (status >= LocalStatus.unsent) {
      const mayHaveRun = status !== LocalStatus.unsent
      const [code, reason] =
        status === LocalStatus.late
          ? (['ERR_HEARSAY_TIMEOUT', `has not answered within ${timeoutMs} ms`] as const)
          : ([
              'ERR_HEARSAY_UNKNOWN_MEMBER',
              `left or died before it ${mayHaveRun ? 'answered' : 'received the request'}`,
            ] as const)
      const error = new HearsayError(code, `${peer.name} ${reason}`, { mayHaveRun })
      this.#host.afterReads(() => this.#failRequest(id, error))
      return
    }
    recordLoad(pending, load)
    this.#takePending(id)?.resolve({ status, bytes, load })
  }

  /** Runs the responder for an inbound request, and sends its reply. */
  handleRequest(message: RequestMessage): void {
    void this.#host.respond(message).then((reply) => this.#sendReply(message, reply))
  }

  #sendReply(message: RequestMessage, { status, bytes, load = 0 }: Reply): void {
    try {
      this.#host.native().answerRequest(message.ticket, status, load, bytes)
      this.#host.flushBatched()
    } catch (error) {
      // Replace an oversized answer by an error. Any other failure means that this member has stopped.
      if (fromNative(error).code === 'ERR_HEARSAY_VALUE') {
        this.#sendReply(message, { ...this.#host.unsendableReply(message.topic, error), load })
      }
    }
  }

  /** Called when a member has died, left or joined. */
  handleMemberEvent({ type, member }: MemberEvent): void {
    const peer = this.#peers.get(member.name)
    if (peer === undefined) return
    peer.isGone = type !== 'memberJoined'
    if (peer.isGone) this.#deleteIfIdle(peer)
  }

  #deleteIfIdle({ name, inFlight }: PeerLoad): void {
    if (inFlight === 0) this.#peers.delete(name)
  }

  /** Rejects all pending requests with `ERR_HEARSAY_STOPPED`. */
  end(): void {
    for (const id of [...this.#pending.keys()]) this.#takePending(id)?.reject(stoppedError(undefined, true))
    this.#peers.clear()
  }
}

/** Records the load that a member reported in its answer to this request. */
function recordLoad({ peer, sentAt }: PendingRequest, load: number): void {
  peer.load = load
  if (load === 0) return
  const now = performance.now()
  peer.loadExpiresAt = now + Math.max(REPORTED_LOAD_TTL_MS, now - sentAt)
}
