import { DEFAULT_TIMEOUT_MS, type PendingCalls } from '../addon/pending.ts'
import { callAddon, HearsayError, throwIfAborted } from '../common/errors.ts'
import { after } from '../common/timers.ts'
import { checkWait, type WaitOptions } from '../common/wait.ts'
import type { NativeCluster } from '../native.ts'
import type { MessageTransport } from './transport.ts'

/** The result of {@link Sent.reached}. */
export interface Reached {
  /**
   * The number of members that have the broadcast, including this one.
   *
   * It includes members that have no subscriber, or lack the message's encryption key.
   */
  members: number
  /** The number of members that were live when `reached` was called, including this one. */
  of: number
}

/** The result of `broadcast`, for backpressure and delivery confirmation. */
export interface Sent {
  /**
   * Backpressure signal: more than 4 MiB of broadcasts are queued for the slowest member.
   *
   * Await {@link Sent.drained} before you send more. A member that falls more than 64 MiB behind loses the
   * oldest broadcasts and emits `lagged`.
   */
  readonly backlogged: boolean
  /**
   * Waits until most queued broadcasts have been sent. Resolves immediately if there is no backlog.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` if you set `timeoutMs`, `ERR_HEARSAY_STOPPED` or an `AbortError`.
   */
  drained(options?: WaitOptions): Promise<void>
  /**
   * Waits until every live member has received the broadcast, left or died, and resolves with the count.
   *
   * After `timeoutMs` (default 5,000) it resolves with the count so far.
   *
   * @throws `ERR_HEARSAY_STOPPED` or an `AbortError`.
   * @example
   * ```ts
   * const { members, of } = await cluster.broadcast('reload', { version: 2 }).reached()
   * ```
   */
  reached(options?: WaitOptions): Promise<Reached>
}

/** @internal What {@link Publisher} needs from its cluster. */
export interface PublisherHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  pending: PendingCalls
}

/**
 * @internal Sends one-way messages: broadcasts, with their backpressure, and acknowledged direct messages.
 */
export class Publisher {
  readonly #host: PublisherHost
  readonly #transport: MessageTransport
  /**
   * Whether a broadcast has signalled backpressure since the addon last reported that its send queue drained.
   */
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
    return { backlogged, reached, drained: this.#waitUntilDrained }
  }

  readonly #waitUntilDrained = async (options?: WaitOptions): Promise<void> => {
    const { timeoutMs, signal } = checkWait(options, 'drained')
    throwIfAborted(signal)
    this.#host.native()
    if (!this.#backlogged) return
    const key = `drain ${this.#nextDrainId++}` as const
    const drained = this.#host.pending.wait(key, signal)
    const text = `the queued broadcasts were not sent within ${timeoutMs} ms`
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
        ? (['ERR_HEARSAY_UNKNOWN_MEMBER', 'left or died before it acknowledged the message'] as const)
        : (['ERR_HEARSAY_TIMEOUT', `did not acknowledge the message within ${timeoutMs} ms`] as const)
      throw new HearsayError(code, `${member} ${reason}`, { mayHaveRun: true })
    }
  }

  /** Called when the addon reports that its queue of unsent broadcasts has drained. */
  handleDrained(): void {
    this.#backlogged = false
  }
}
