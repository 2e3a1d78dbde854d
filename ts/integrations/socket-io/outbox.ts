import { HearsayError, throwLater } from '../../common/errors.ts'
import type { FirstUse } from '../../first-use.ts'
import { isTooLarge } from '../common/parts.ts'
import { values } from '../common/values.ts'
import type { Discovery } from './announcer.ts'
import type { Hub } from './hub.ts'
import { encodeMessage } from './large-messages.ts'

/** Maximum number of waiting messages in one namespace. Further ones are not sent. */
const WAITING_MAX = 100_000

/**
 * What a message does, which decides what it waits for.
 *
 * - A `request` expects answers, so it waits until the other servers are known. So does a `query`, which only
 *   reads the sockets.
 * - A `command` waits only behind earlier messages. So does an `event`, except that it may overtake queries,
 *   because it does not change their results.
 */
export type MessageKind = 'event' | 'command' | 'request' | 'query'

interface WaitingMessage {
  send(): void
  reject(error: unknown): void
}

/** Holds an adapter's messages, in order, until the member runs and the other servers are known. */
export class Outbox {
  readonly #hubs: FirstUse<Hub>
  readonly #timeoutMs: number
  readonly #onStartFailed: (error: unknown) => void
  /** The adapter's announcement through the current member. */
  discovery: Discovery | undefined
  /** The hub through which the other servers have been discovered. */
  #joined: Hub | undefined
  #joining: Promise<void> | undefined
  readonly #waiting: WaitingMessage[] = []
  #holdsOnlyQueries = true

  constructor(hubs: FirstUse<Hub>, timeoutMs: number, onStartFailed: (error: unknown) => void) {
    this.#hubs = hubs
    this.#timeoutMs = timeoutMs
    this.#onStartFailed = onStartFailed
  }

  /**
   * Whether the member is running and the other servers are known. With `lazyCluster`, it is false again
   * after the member stops.
   */
  get isJoined(): boolean {
    const hub = this.#hubs.running
    if (hub === undefined || this.#joining !== undefined) return false
    return this.#joined === hub || this.discovery?.awaited.size === 0
  }

  get isJoining(): boolean {
    return this.#joining !== undefined
  }

  /** Starts the cluster if it starts on first use, discovers the other servers, and sends the waiting messages. */
  join(): Promise<void> {
    this.#joining ??= this.#hubs
      .use(async (hub) => {
        if (this.discovery !== undefined) await hub.announcer.awaitDiscovery(this.discovery, this.#timeoutMs)
        return hub
      })
      .then(
        (hub) => {
          this.#joined = hub
          this.#flush((message) => message.send())
        },
        (error) => {
          this.#onStartFailed(error)
          this.#flush((message) => message.reject(error))
          throw error
        },
      )
    return this.#joining
  }

  #mustWait(kind: MessageKind): boolean {
    if (kind === 'request' || kind === 'query') return !this.isJoined
    if (this.#hubs.running === undefined) return true
    return kind === 'event' ? !this.#holdsOnlyQueries : this.#waiting.length > 0
  }

  /**
   * Calls `send` synchronously unless the message must wait. In that case `send` gets a copy of `content`, because
   * the caller may change its arguments next. `onFailure` gets the error if the message could not be held, or the
   * member failed to start. Only a message that is too large throws.
   */
  submit<T>(
    kind: MessageKind,
    content: T,
    send: (content: T) => void,
    onFailure: (error: unknown) => void,
  ): void {
    if (!this.#mustWait(kind)) {
      send(content)
      return
    }
    try {
      if (this.#waiting.length >= WAITING_MAX) {
        const text = `the message was not sent, because ${WAITING_MAX} are already waiting for the other servers`
        throw new HearsayError('ERR_HEARSAY_BUSY', text)
      }
      const copy = values.decode(encodeMessage(content)) as T
      this.#waiting.push({ send: () => send(copy), reject: onFailure })
    } catch (error) {
      if (isTooLarge(error)) throw error
      onFailure(error)
      return
    }
    if (kind !== 'query') this.#holdsOnlyQueries = false
    this.join().catch(() => {})
  }

  #flush(settle: (message: WaitingMessage) => void): void {
    // A callback of the application may add messages during this loop, which then follow in order.
    for (const message of this.#waiting) {
      try {
        settle(message)
      } catch (error) {
        // The sender's fields have taken the message over the limit.
        if (isTooLarge(error)) message.reject(error)
        else throwLater(error)
      }
    }
    this.#waiting.length = 0
    this.#holdsOnlyQueries = true
    this.#joining = undefined
  }
}
