import { performance } from '../../common/timers.js'

/** Default of `broadcastRetentionMs`. */
const DEFAULT_RETENTION_MS = 60_000

/** A member's encryption keys: the first encrypts, and all decrypt. `apply` passes them to the addon. */
export class Keyring {
  keys: readonly Uint8Array[]
  readonly #apply: (keys: readonly Uint8Array[]) => void
  /** Called after each replacement. */
  onChange: ((keys: readonly Uint8Array[]) => void) | undefined
  /** Why these keys could not be saved to the member's configuration, so that a restart would revert them. */
  unsaved: string | undefined
  #needsProofUntil = 0

  constructor(keys: readonly Uint8Array[], apply: (keys: readonly Uint8Array[]) => void) {
    this.keys = keys
    this.#apply = apply
  }

  /** Replaces all keys atomically. */
  replace(keys: readonly Uint8Array[]): void {
    this.#apply(keys)
    this.keys = keys
    this.onChange?.(keys)
  }

  /**
   * Replaces all keys at the application's request. If that removes a key, which may have leaked, installs
   * need a proof for a while.
   */
  rotate(keys: readonly Uint8Array[], retentionMs: number = DEFAULT_RETENTION_MS): void {
    const removes = this.keys.some((known) => keys.every((key) => Buffer.compare(key, known) !== 0))
    this.replace(keys)
    if (removes) this.#needsProofUntil = performance.now() + 2 * retentionMs
  }

  /**
   * Whether a message sent under a removed key can still be delivered (`H4`). A broadcast can arrive during
   * the whole retention period, and then wait for the event loop.
   */
  get needsProof(): boolean {
    return performance.now() < this.#needsProofUntil
  }
}
