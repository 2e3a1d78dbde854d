import type { MemberEvent } from '../addon/packed.js'
import { offAbort, onAbort } from '../common/abort.js'
import { beginWait, endWait } from '../common/alive.js'
import { AbortError, attempt, callAddon, fromNative, HearsayError, stoppedError } from '../common/errors.js'
import { performance, setImmediate } from '../common/timers.js'
import type { NativeCluster } from '../native.js'
import type { Incoming } from './envelope.js'
import type { AnswerMessage, RequestMessage } from './transport.js'

/** What became of a request, as `crates/proto/src/messages/exchange/mod.rs` numbers it. The first three are those of answers to queries. */
export const Status = {
  ok: 0,
  /** Nobody responds to this topic there. */
  none: 1,
  /** The responder threw; `cause.ts` describes the bytes. */
  failed: 2,
  /** Too many requests run there. */
  busy: 3,
  /** It may have been answered, but the answer is no longer kept. */
  lost: 4,
  /** The member leaves. */
  left: 5,
  /** There is no answer: the member was gone before the request could be sent. This status and the next ones come from the addon. */
  unsent: 252,
  /** For no request: some have waited long, and are to be repeated. */
  silent: 253,
  /** There is no answer: the time is over. */
  late: 254,
  /** There is no answer: the member has died or left, or has started anew. */
  gone: 255,
} as const

/** An answer. */
export interface Reply {
  /** One of {@link Status}. */
  status: number
  bytes: Uint8Array
  /** Requests that the responder still has; default 0. */
  load?: number
}

/**
 * How long the load counts at least that a member reported with an answer. It counts for as long as the answered request took, if that was
 * longer. Without an end, a member that was full once would look full for as long as others have room, and get no requests.
 */
const LOAD_MS = 1_000

/** What requests need of their cluster. */
export interface RequestsHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** The name of this member. */
  name: string
  /** Sends a request or an answer, at the latest at the end of this turn of the event loop. */
  flushOne(): void
  /** Runs the responder of a topic. Never rejects. `run` is undefined for a request of this member. */
  respond(message: Incoming, run?: number): Promise<Reply>
  /** Logs and counts that an answer cannot be sent, and returns the reply that says so. */
  refuse(topic: string, error: unknown): Reply
}

interface Asked {
  peer: Peer
  timeoutMs: number
  /** When the request was made, by `performance.now()`. */
  since: number
  resolve(reply: Reply): void
  reject(error: Error): void
  /** Stops listening to the caller's signal. */
  deafen: (() => void) | undefined
}

/** A member that was asked. */
interface Peer {
  name: string
  /** Requests of this member that are under way there. */
  open: number
  /** Requests that its responder had when it answered last, and until when that counts. */
  load: number
  loadUntil: number
  /** Whether it has died or left. Then it is forgotten with its last request. */
  isGone: boolean
}

/**
 * The promises of requests to one member, and the calls of responders. The addon numbers requests, repeats them, ends them in time, and has
 * each run at most once.
 */
export class Requests {
  readonly #host: RequestsHost
  readonly #asked = new Map<number, Asked>()
  readonly #peers = new Map<string, Peer>()

  constructor(host: RequestsHost) {
    this.#host = host
  }

  /**
   * Asks a member. `bytes` must not change before the end of this turn of the event loop. Rejects with `ERR_HEARSAY_UNKNOWN_MEMBER`,
   * `ERR_HEARSAY_BUSY`, `ERR_HEARSAY_TIMEOUT`, `ERR_HEARSAY_STOPPED`, an `AbortError`; some of them are thrown at once.
   */
  ask(
    member: string,
    topic: string,
    bytes: Uint8Array,
    timeoutMs: number,
    signal: AbortSignal | undefined,
    context?: string,
  ): Promise<Reply> {
    if (signal?.aborted) throw new AbortError(signal.reason)
    const number = callAddon(this.#host.native(), (n) => n.request(member, topic, bytes, timeoutMs, context))
    const peer = this.#peers.get(member) ?? { name: member, open: 0, load: 0, loadUntil: 0, isGone: false }
    if (peer.open++ === 0) this.#peers.set(member, peer)
    beginWait()
    return new Promise((resolve, reject) => {
      const since = performance.now()
      const asked: Asked = { peer, timeoutMs, since, resolve, reject, deafen: undefined }
      this.#asked.set(number, asked)
      if (signal !== undefined) {
        const abort = (): void => this.#giveUp(number, new AbortError(signal.reason, true))
        onAbort(signal, abort)
        asked.deafen = () => offAbort(signal, abort)
      }
      if (member !== this.#host.name) {
        this.#host.flushOne()
        return
      }
      void this.#host.respond({ from: member, topic, bytes: Buffer.from(bytes), context }).then((reply) => {
        // A copy, as the responder may go on to use the memory of its answer.
        const copy = { ...reply, bytes: Buffer.from(reply.bytes) }
        const asked = this.#end(number)
        if (asked === undefined) return
        this.#forget(number)
        noteLoad(asked, reply.load ?? 0)
        asked.resolve(copy)
      })
    })
  }

  /** Takes a request out of the table, if it is under way. */
  #end(number: number): Asked | undefined {
    const asked = this.#asked.get(number)
    if (asked === undefined) return undefined
    this.#asked.delete(number)
    endWait()
    asked.deafen?.()
    const { peer } = asked
    peer.open--
    if (peer.isGone) this.#forgetIdle(peer)
    return asked
  }

  /** Rejects a request, if it is under way, and has the addon forget it. */
  #giveUp(number: number, error: Error): void {
    const asked = this.#end(number)
    if (asked === undefined) return
    this.#forget(number)
    asked.reject(error)
  }

  #forget(number: number): void {
    attempt(() => this.#host.native().endRequest(number))
  }

  /** How many requests a member has, as far as is known here: those sent from here, and those that it has reported of late. */
  load(member: string): number {
    const peer = this.#peers.get(member)
    if (peer === undefined) return 0
    return peer.load > 0 && performance.now() < peer.loadUntil ? peer.open + peer.load : peer.open
  }

  /** Takes the answer to a request, or the news that there is none. */
  answered({ number, status, load, bytes }: AnswerMessage): void {
    if (status === Status.silent) {
      // Answers that came while this thread was busy are read first.
      setImmediate(() => attempt(() => this.#host.native().repeatRequests()))
      return
    }
    const asked = this.#asked.get(number)
    if (asked === undefined) return
    const { peer, timeoutMs } = asked
    if (status >= Status.unsent) {
      const mayHaveRun = status !== Status.unsent
      const [code, how] =
        status === Status.late
          ? (['ERR_HEARSAY_TIMEOUT', `has not answered within ${timeoutMs} ms`] as const)
          : ([
              'ERR_HEARSAY_UNKNOWN_MEMBER',
              `left or died before it ${mayHaveRun ? 'answered' : 'was asked'}`,
            ] as const)
      const error = new HearsayError(code, `${peer.name} ${how}`, { mayHaveRun })
      // Here too an answer that has come is read first.
      setImmediate(() => this.#giveUp(number, error))
      return
    }
    noteLoad(asked, load)
    this.#end(number)?.resolve({ status, bytes, load })
  }

  /** Runs the responder for a request of another member. */
  take(message: RequestMessage): void {
    void this.#host.respond(message, message.run).then((reply) => this.#answer(message, reply))
  }

  #answer(message: RequestMessage, { status, bytes, load = 0 }: Reply): void {
    try {
      this.#host.native().answerRequest(message.run, status, load, bytes)
      this.#host.flushOne()
    } catch (error) {
      // After any other error this member has stopped.
      if (fromNative(error).code === 'ERR_HEARSAY_VALUE') {
        this.#answer(message, { ...this.#host.refuse(message.topic, error), load })
      }
    }
  }

  /** A member has died, left or joined. */
  notice({ type, member }: MemberEvent): void {
    const peer = this.#peers.get(member.name)
    if (peer === undefined) return
    peer.isGone = type !== 'memberJoined'
    if (peer.isGone) this.#forgetIdle(peer)
  }

  #forgetIdle({ name, open }: Peer): void {
    if (open === 0) this.#peers.delete(name)
  }

  /** The cluster has ended. */
  end(): void {
    for (const number of [...this.#asked.keys()]) this.#end(number)?.reject(stoppedError(undefined, true))
    this.#peers.clear()
  }
}

/** Notes the load that a member reported with its answer to this request. */
function noteLoad({ peer, since }: Asked, load: number): void {
  peer.load = load
  if (load === 0) return
  const now = performance.now()
  peer.loadUntil = now + Math.max(LOAD_MS, now - since)
}
