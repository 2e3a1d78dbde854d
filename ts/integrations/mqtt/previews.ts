import { BoundedMap } from '../../common/bounded.ts'
import { attempt } from '../../common/errors.ts'
import { classifyFailure, isUnanswered } from '../../common/peer-failure.ts'
import type { LimitReached } from '../../common/reached-limits.ts'
import { isString, listOf } from '../../common/shapes.ts'
import { after, performance, type Timer } from '../../common/timers.ts'
import type { Inbound } from '../../messages/inbound.ts'

/** Topic on which a broker requests the IDs of the retained messages that another broker has stored. */
const STORED_IDS_TOPIC = 'retained'
/** How often previews that are at least this old are compared with the replica of their sender. */
const CHECK_INTERVAL_MS = 5_000
/** Minimum TTL of a preview whose sender is gone or cannot answer. */
const UNVERIFIED_TTL_MS = 10_000
const KEYS_PER_REQUEST = 500
/** Capacity for previews: their payloads, plus `PREVIEW_OVERHEAD_BYTES` for each. */
const PREVIEW_BYTES_MAX = 100_000_000
const PREVIEW_OVERHEAD_BYTES = 1_000

/** The fields of an MQTT packet that this module reads. */
interface Retained {
  payload: { length: number }
  brokerId?: string | undefined
  brokerCounter?: number | undefined
}

interface Preview<P> {
  key: string
  packet: P
  /** The member that broadcast the packet. */
  from: string
  receivedAt: number
}

/** Identifies a retained message. The ID is empty if there is no message, or if the packet deletes it. */
const idOf = (packet: Retained | undefined): string =>
  packet === undefined || packet.payload.length === 0 ? '' : `${packet.brokerId} ${packet.brokerCounter}`

/**
 * Holds the retained MQTT messages that other brokers have broadcast, until their stored copies have
 * replicated here. A preview with an empty payload means that the retained message was deleted.
 */
export class RetainedPreviews<P extends Retained> {
  readonly #inbound: Inbound
  readonly #stored: (key: string) => P | undefined
  readonly #previews: BoundedMap<string, Preview<P>>
  #checkTimer: Timer | undefined

  /** `stored` reads a retained message from the local replica, by its state key. */
  constructor(inbound: Inbound, stored: (key: string) => P | undefined, limitReached: LimitReached) {
    this.#inbound = inbound
    this.#stored = stored
    this.#previews = new BoundedMap(PREVIEW_BYTES_MAX, {
      weigh: ({ packet }) => packet.payload.length + PREVIEW_OVERHEAD_BYTES,
      evicted: () => limitReached('bytes of unreplicated retained MQTT messages', PREVIEW_BYTES_MAX),
    })
    // This throws if another broker in this process already responds, from the same replica.
    attempt(() =>
      inbound.respond(STORED_IDS_TOPIC, listOf(isString), (keys) => keys.map((key) => idOf(stored(key)))),
    )
  }

  get(key: string): P | undefined {
    return this.#previews.get(key)?.packet
  }

  all(): Iterable<{ key: string; packet: P }> {
    return this.#previews.values()
  }

  /** Records a retained message that the member `from` has broadcast. */
  add(key: string, packet: P, from: string): void {
    if (packet.payload.length > 0 && idOf(this.#stored(key)) === idOf(packet)) this.delete(key)
    else {
      this.#previews.set(key, { key, packet, from, receivedAt: performance.now() })
      this.#scheduleCheck()
    }
  }

  delete(key: string): void {
    this.#previews.delete(key)
  }

  /** Drops a preview when its key changes in the replica, unless the change is known to be older. */
  handleStored(key: string, stored: P | undefined): void {
    const preview = this.get(key)
    const isOlder =
      stored?.brokerId === preview?.brokerId && (stored?.brokerCounter ?? 0) < (preview?.brokerCounter ?? 0)
    if (!isOlder) this.delete(key)
  }

  #scheduleCheck(): void {
    this.#checkTimer ??= after(CHECK_INTERVAL_MS, () => void this.#checkOverdue()).unref()
  }

  /**
   * Drops the previews whose stored copy will never arrive, because it was overwritten or could not be stored.
   * Time cannot distinguish that from slow replication, but a comparison with the sender's replica can.
   */
  async #checkOverdue(): Promise<void> {
    const bySender = new Map<string, Preview<P>[]>()
    const due = performance.now() - CHECK_INTERVAL_MS
    for (const preview of this.#previews.values())
      if (preview.receivedAt <= due) bySender.getOrInsertComputed(preview.from, () => []).push(preview)
    await Promise.all([...bySender].map(([from, previews]) => this.#compareWith(from, previews)))
    this.#checkTimer = undefined
    if (this.#previews.size > 0) this.#scheduleCheck()
  }

  async #compareWith(from: string, previews: readonly Preview<P>[]): Promise<void> {
    for (let first = 0; first < previews.length; first += KEYS_PER_REQUEST) {
      let obsolete = previews.slice(first, first + KEYS_PER_REQUEST)
      try {
        const keys = obsolete.map(({ key }) => key)
        const ids = await this.#inbound.request(from, STORED_IDS_TOPIC, keys, listOf(isString))
        obsolete = obsolete.filter(({ key }, i) => ids[i] === idOf(this.#stored(key)))
      } catch (error) {
        // After any other error the sender is gone or cannot answer, so only the replica counts.
        if (isUnanswered(classifyFailure(error))) return
        obsolete = obsolete.filter(({ receivedAt }) => performance.now() - receivedAt >= UNVERIFIED_TTL_MS)
      }
      for (const preview of obsolete)
        if (this.#previews.get(preview.key) === preview) this.delete(preview.key)
    }
  }
}
