import { HearsayError } from '../common/errors.js'
import type { Incoming } from './envelope.js'

/** What early messages may take in all, in bytes: their payloads, and {@link MESSAGE_BYTES} for each. */
const BYTES_MAX = 16 << 20
/** A guess at what an object with its texts takes. */
const MESSAGE_BYTES = 500
/** Topics of hearsay's own namespaces, whose subscribers are there before the others know this member. */
const OWN_TOPICS = '\0hearsay/hearsay/'

/**
 * Keeps the messages that come while `Cluster.start` still waits. Others see this member by then, and may greet it, but its program has
 * had no turn to subscribe.
 */
export class Early {
  readonly #failed: (error: HearsayError) => void
  #kept: Incoming[] | undefined = []
  #bytes = 0

  /** `failed` reports that there are too many. */
  constructor(failed: (error: HearsayError) => void) {
    this.#failed = failed
  }

  /** Whether a message must wait. One that has a subscriber waits only behind others, so that all keep their order. */
  keeps(message: Incoming, isSubscribed: boolean): boolean {
    const kept = this.#kept
    if (kept === undefined || (isSubscribed && kept.length === 0)) return false
    if (message.topic.startsWith(OWN_TOPICS)) return false
    const bytes = this.#bytes + message.bytes.length + (message.context?.length ?? 0) + MESSAGE_BYTES
    if (bytes <= BYTES_MAX) {
      this.#bytes = bytes
      kept.push(message)
    } else if (this.#bytes <= BYTES_MAX) {
      this.#bytes = bytes
      const text = 'more messages came while this member started than it can keep: the later ones are lost'
      this.#failed(new HearsayError('ERR_HEARSAY_BUSY', text))
    }
    return true
  }

  /** The messages that have waited. From now on none does. */
  release(): readonly Incoming[] {
    const kept = this.#kept ?? []
    this.#kept = undefined
    return kept
  }
}
