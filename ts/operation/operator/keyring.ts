import { performance } from '../../common/timers.js'

/** Default of `broadcastRetentionMs`. */
const DEFAULT_RETENTION_MS = 60_000

/** The keys of one member: the first encrypts, all decrypt. `apply` gives them to the addon. */
export class Keyring {
  keys: readonly Uint8Array[]
  readonly #apply: (keys: readonly Uint8Array[]) => void
  /** Called after each replacement. */
  onChange: ((keys: readonly Uint8Array[]) => void) | undefined
  /** Why the configuration of this member does not have these keys, so that it would start again with others. */
  unsaved: string | undefined
  #needsProofUntil = 0

  constructor(keys: readonly Uint8Array[], apply: (keys: readonly Uint8Array[]) => void) {
    this.keys = keys
    this.#apply = apply
  }

  /** Replaces all keys at once. */
  replace(keys: readonly Uint8Array[]): void {
    this.#apply(keys)
    this.keys = keys
    this.onChange?.(keys)
  }

  /** Replaces all keys with those of the application, which may be removing a leaked key. */
  rotate(keys: readonly Uint8Array[], retentionMs: number = DEFAULT_RETENTION_MS): void {
    const removes = this.keys.some((known) => keys.every((key) => Buffer.compare(key, known) !== 0))
    this.replace(keys)
    if (removes) this.#needsProofUntil = performance.now() + 2 * retentionMs
  }

  /**
   * Whether a message that was sent under a removed key can still be delivered (`H4`). A broadcast can arrive for the retention, and then
   * wait for the event loop.
   */
  get needsProof(): boolean {
    return performance.now() < this.#needsProofUntil
  }
}
