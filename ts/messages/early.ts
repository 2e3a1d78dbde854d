import { HearsayError } from '../common/errors.ts'
import type { LimitReached } from '../common/reached-limits.ts'
import type { Incoming } from './envelope.ts'

/** Capacity of the buffer: all payloads, plus {@link MESSAGE_OVERHEAD_BYTES} for each. */
const BUFFER_BYTES_MAX = 16 << 20
/** Estimated memory overhead of one message. */
const MESSAGE_OVERHEAD_BYTES = 500
/**
 * Prefix of the topics of hearsay's internal namespaces. Their messages are never buffered, because their
 * subscribers exist before this member joins.
 */
const INTERNAL_TOPIC_PREFIX = '\0hearsay/hearsay/'

/**
 * Buffers the messages that arrive before `Cluster.start` resolves. Other members can already send to this
 * one, but the application has not had a chance to subscribe.
 */
export class StartupBuffer {
  readonly #onOverflow: (error: HearsayError) => void
  readonly #limitReached: LimitReached
  #buffered: Incoming[] | undefined = []
  #bytes = 0

  /** `failed` is called once if the buffer overflows. */
  constructor(failed: (error: HearsayError) => void, limitReached: LimitReached) {
    this.#onOverflow = failed
    this.#limitReached = limitReached
  }

  /**
   * Buffers a message that cannot be delivered yet, and returns whether it did. If the topic has a
   * subscriber, the message is buffered only when earlier ones are, to preserve their order.
   */
  hold(message: Incoming, isSubscribed: boolean): boolean {
    const buffered = this.#buffered
    if (buffered === undefined || (isSubscribed && buffered.length === 0)) return false
    if (message.topic.startsWith(INTERNAL_TOPIC_PREFIX)) return false
    const bytes = this.#bytes + message.bytes.length + (message.context?.length ?? 0) + MESSAGE_OVERHEAD_BYTES
    if (bytes <= BUFFER_BYTES_MAX) {
      this.#bytes = bytes
      buffered.push(message)
    } else if (this.#bytes <= BUFFER_BYTES_MAX) {
      this.#bytes = bytes
      this.#limitReached('bytes of messages received during startup', BUFFER_BYTES_MAX)
      const text = 'too many messages arrived while this member was starting: the later ones were dropped'
      this.#onOverflow(new HearsayError('ERR_HEARSAY_BUSY', text))
    }
    return true
  }

  /** Returns the buffered messages, and stops buffering. */
  release(): readonly Incoming[] {
    const buffered = this.#buffered ?? []
    this.#buffered = undefined
    return buffered
  }
}
