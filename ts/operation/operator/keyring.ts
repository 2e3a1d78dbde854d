import { performance } from '../../common/timers.ts'

/** Default of `broadcastRetentionMs`. */
const DEFAULT_BROADCAST_RETENTION_MS = 60_000

/** A member's encryption keys: the first encrypts, and all decrypt. `apply` passes them to the addon. */
export class Keyring {
  keys: readonly Uint8Array[]
  readonly #apply: (keys: readonly Uint8Array[]) => void
  /** Called with the new keys whenever they have been replaced. */
  onChange: ((keys: readonly Uint8Array[]) => void) | undefined
  /**
   * The reason why the current keys could not be saved to the agent's keys file. While it is set, a restart
   * would revert the keys.
   */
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
   * Replaces all keys, for `cluster.rotateKeys`. A removed key may have leaked, so after a removal, messages
   * that install a key must prove knowledge of a current key for a while: see {@link needsProof}.
   */
  rotate(keys: readonly Uint8Array[], retentionMs: number = DEFAULT_BROADCAST_RETENTION_MS): void {
    const removes = this.keys.some((known) => keys.every((key) => Buffer.compare(key, known) !== 0))
    this.replace(keys)
    if (removes) this.#needsProofUntil = performance.now() + 2 * retentionMs
  }

  /**
   * Whether a message that installs a key must prove that its sender knows a current key (`H4`). This is true
   * while messages that were encrypted with a removed key can still be delivered: a broadcast can arrive up
   * to `broadcastRetentionMs` late, and then wait for the event loop.
   */
  get needsProof(): boolean {
    return performance.now() < this.#needsProofUntil
  }
}
