import type { RawMessage } from '../addon/reader.js'
import { HearsayError } from '../common/errors.js'

/** What early messages may take in all, in bytes: their payloads, and {@link MESSAGE_BYTES} for each. */
const BYTES_MAX = 16 << 20
/** A guess at what an object with its texts takes. */
const MESSAGE_BYTES = 500
/** Topics of hearsay's own namespaces, whose subscribers and responders are there before the others know this member. */
const OWN_TOPICS = '\0hearsay/hearsay/'

/** Handles a message that has waited. Errors that subscribers throw are added to `thrown`. */
type Resume = (thrown: unknown[]) => void

/**
 * Keeps the messages and requests that come while `Cluster.start` still waits. Others see this member by then, and may greet it, but its
 * program has had no turn to subscribe or respond.
 */
export class Early {
  readonly #failed: (error: HearsayError) => void
  #kept: Resume[] | undefined = []
  #bytes = 0
  #hasLost = false

  /** `failed` reports that there are too many. */
  constructor(failed: (error: HearsayError) => void) {
    this.#failed = failed
  }

  /** Whether a message of this topic must wait. One that has a handler waits only behind others, so that all keep their order. */
  mustWait(topic: string, hasHandler: boolean): boolean {
    const kept = this.#kept
    if (kept === undefined || (hasHandler && kept.length === 0)) return false
    return !topic.startsWith(OWN_TOPICS)
  }

  /** Lets a message wait. Returns false if there is no room for it, and then for all later ones. */
  keep(message: RawMessage, resume: Resume): boolean {
    this.#bytes += message.bytes.length + MESSAGE_BYTES
    if (this.#bytes > BYTES_MAX) return false
    this.#kept?.push(resume)
    return true
  }

  /** Reports, once, that a message for subscribers was not kept: unlike with a request, its sender does not hear of that. */
  reportLoss(): void {
    if (this.#hasLost) return
    this.#hasLost = true
    const text = 'more messages came while this member started than it can keep: the later ones are lost'
    this.#failed(new HearsayError('ERR_HEARSAY_BUSY', text))
  }

  /** What has waited. From now on nothing does. */
  release(): readonly Resume[] {
    const kept = this.#kept ?? []
    this.#kept = undefined
    return kept
  }
}
