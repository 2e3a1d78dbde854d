import type { Topic } from './topic.ts'

/** The ways to send a message. */
export type MessageKind = 'broadcast' | 'send' | 'request' | 'query'

/**
 * Sees a message that this member sends. `to` is the recipient of a direct message or request. It must not
 * throw, and must copy `bytes` to keep them.
 */
export type Tap = (kind: MessageKind, topic: Topic, bytes: Uint8Array, to?: string) => void

/** @internal Lets operators see the outgoing messages. While none does, a message costs one check of `notify`. */
export class Taps {
  /** Calls all taps; undefined if there are none. */
  notify: Tap | undefined
  readonly #taps = new Set<Tap>()

  get size(): number {
    return this.#taps.size
  }

  /** Adds a tap, and returns a function that removes it. */
  add(tap: Tap): () => void {
    this.#taps.add(tap)
    this.notify ??= (kind, topic, bytes, to) => {
      for (const each of this.#taps) each(kind, topic, bytes, to)
    }
    return () => {
      this.#taps.delete(tap)
      if (this.#taps.size === 0) this.notify = undefined
    }
  }
}
