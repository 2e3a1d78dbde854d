import { DEFAULT_TIMEOUT_MS, type PendingCalls } from '../addon/pending.js'
import { callAddon, HearsayError, throwIfAborted } from '../common/errors.js'
import { after } from '../common/timers.js'
import { checkWait, type WaitOptions } from '../common/wait.js'
import type { NativeCluster } from '../native.js'
import type { MessageTransport } from './transport.js'

/** How many members have a broadcast. */
export interface Reached {
  /** Members that have the broadcast, this one included. */
  members: number
  /** Members that lived when `reached` was called, this one included. */
  of: number
}

/** What `broadcast` returns. */
export interface Sent {
  /**
   * Whether over 4 MB of broadcasts wait to be sent to the slowest member. This one still arrives; but a member for which over 64 MB wait
   * misses the oldest ones, which its event `lagged` counts. A sender of much data should therefore wait for `drained`.
   */
  readonly backlogged: boolean
  /**
   * Resolves when most of the waiting broadcasts have been sent, and at once if this one is not `backlogged`. Rejects with
   * `ERR_HEARSAY_TIMEOUT` after `timeoutMs` (no limit), `ERR_HEARSAY_STOPPED`, or an `AbortError`.
   */
  drained(options?: WaitOptions): Promise<void>
  /**
   * Tells how many members have the broadcast. Resolves when all that lived at this call have it, have left or have died, and after
   * `timeoutMs` (5,000) at the latest. Rejects with `ERR_HEARSAY_STOPPED` or an `AbortError`.
   */
  reached(options?: WaitOptions): Promise<Reached>
}

/** @internal What {@link Publisher} needs from its cluster. */
export interface PublisherHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  pending: PendingCalls
}

/** @internal Sends one-way messages: broadcasts, with their backpressure, and acknowledged direct messages. */
export class Publisher {
  readonly #host: PublisherHost
  readonly #transport: MessageTransport
  /** Whether a broadcast was backlogged since the last `drained` event. */
  #backlogged = false
  #nextDrainId = 0

  constructor(host: PublisherHost, transport: MessageTransport) {
    this.#host = host
    this.#transport = transport
  }

  /** Broadcasts to all other members and, if `isSubscribed`, to the local subscribers. */
  broadcast(topic: string, bytes: Uint8Array, isSubscribed: boolean, context: string | undefined): Sent {
    const published = callAddon(this.#host.native(), (n) =>
      this.#transport.publish(n, topic, bytes, isSubscribed, context),
    )
    const backlogged = published % 2 === 1
    this.#backlogged ||= backlogged
    const reached = async (options?: WaitOptions): Promise<Reached> => {
      const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checkWait(options, 'reached')
      const { count, of } = await this.#host.pending.waitForAcks(
        (n) => n.published(Math.floor(published / 2), timeoutMs),
        signal,
      )
      return { members: count, of }
    }
    return { backlogged, reached, drained: this.#drained }
  }

  readonly #drained = async (options?: WaitOptions): Promise<void> => {
    const { timeoutMs, signal } = checkWait(options, 'drained')
    throwIfAborted(signal)
    this.#host.native()
    if (!this.#backlogged) return
    const key = `drain ${this.#nextDrainId++}` as const
    const drained = this.#host.pending.wait(key, signal)
    const text = `the broadcasts that wait were not sent within ${timeoutMs} ms`
    const timeOut = (): void => this.#host.pending.reject(key, new HearsayError('ERR_HEARSAY_TIMEOUT', text))
    const timer = timeoutMs === undefined ? undefined : after(timeoutMs, timeOut)
    try {
      await drained
    } finally {
      timer?.cancel()
    }
  }

  /** Sends a direct message, and resolves when the receiver has acknowledged it. */
  async send(
    member: string,
    topic: string,
    bytes: Uint8Array,
    timeoutMs: number,
    signal: AbortSignal | undefined,
    context: string | undefined,
  ): Promise<void> {
    throwIfAborted(signal)
    const id = callAddon(this.#host.native(), (n) => n.send(member, topic, bytes, timeoutMs, context))
    this.#transport.flushSoon()
    const outcome = await this.#host.pending.wait(`send ${id}`, signal, (n) => n.cancelSend(id))
    if (outcome.type === 'mailEnded' && !outcome.delivered) {
      const [code, reason] = outcome.gone
        ? (['ERR_HEARSAY_UNKNOWN_MEMBER', 'left or died before it confirmed'] as const)
        : (['ERR_HEARSAY_TIMEOUT', `has not confirmed within ${timeoutMs} ms`] as const)
      throw new HearsayError(code, `${member} ${reason}`, { mayHaveRun: true })
    }
  }

  /** Called when the addon reports that the backlog has drained. */
  handleDrained(): void {
    this.#backlogged = false
  }
}
