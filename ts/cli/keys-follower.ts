import { statSync } from 'node:fs'
import { isDeepStrictEqual } from 'node:util'
import type { Cluster } from '../cluster.ts'
import { attempt, messageOf } from '../common/errors.ts'
import type { Logger } from '../common/log.ts'
import { keyringOf } from '../internals.ts'
import type { Keyring } from '../operation/operator/keyring.ts'
import { isReadableByOthers, readKeys, writeKeys } from './keys-file.ts'

/** Delay before a failed write of the keys file is retried. */
const SAVE_RETRY_DELAY_MS = 5_000
/**
 * How long the keys file must have been empty before it is overwritten. A newly emptied file may be in the
 * middle of a shell redirection such as `command > file`.
 */
const EMPTY_FILE_GRACE_MS = 5_000

const FILE_EDITED_MESSAGE =
  'it was changed since the agent read it, and is not overwritten; send SIGHUP or restart the agent to load it'

const keysAsBuffers = (keys: readonly (string | Uint8Array)[]): Buffer[] =>
  keys.map((key) => (typeof key === 'string' ? Buffer.from(key, 'base64') : Buffer.from(key)))

/**
 * Keeps an agent's keys file in sync with the encryption keys that its member uses.
 *
 * An operator's edit of the file is never overwritten before it has been loaded. The edit takes precedence
 * because any member can change the keys in use, including an attacker with a leaked key.
 */
export class KeysFollower {
  readonly #cluster: Cluster
  readonly #keyring: Keyring
  readonly #path: string
  readonly #log: Logger
  /** The keys that the file held when it was last in sync. If it holds other keys, someone has edited it. */
  #lastSyncedKeys: Buffer[]
  #retryTimer: NodeJS.Timeout | undefined

  /** `first` are the keys that were read from the file before the member started. */
  constructor(cluster: Cluster, path: string, first: readonly string[], log: Logger) {
    this.#cluster = cluster
    this.#keyring = keyringOf(cluster)
    this.#path = path
    this.#log = log
    this.#lastSyncedKeys = keysAsBuffers(first)
    if (isReadableByOthers(path))
      log.warn?.({ file: path }, 'other users can read the keys file: run chmod 600')
    this.#keyring.onChange = () => this.#saveKeys()
    // A key rotation may have changed the keyring while the member was joining.
    if (!isDeepStrictEqual(this.#lastSyncedKeys, keysAsBuffers(this.#keyring.keys))) this.#saveKeys()
  }

  /** Replaces the member's keys with those in the file. */
  reload(): void {
    const failed = (error: unknown): void =>
      this.#log.error?.({ file: this.#path, error }, 'could not reload the keys file')
    try {
      this.#cluster.rotateKeys(readKeys(this.#path)).catch(failed)
    } catch (error) {
      failed(error)
    }
  }

  #fileHasKeys(keys: Buffer[]): boolean {
    return isDeepStrictEqual(
      attempt(() => keysAsBuffers(readKeys(this.#path))),
      keys,
    )
  }

  #throwIfFileEdited(): void {
    const { size, mtimeMs } = statSync(this.#path)
    const isBlank = size === 0 && Date.now() - mtimeMs >= EMPTY_FILE_GRACE_MS
    if (!isBlank && !this.#fileHasKeys(this.#lastSyncedKeys)) throw new Error(FILE_EDITED_MESSAGE)
  }

  /**
   * Writes the member's current keys to the keys file, and retries after a failure. Until it succeeds,
   * `hearsay keys` reports that this member would restart with other keys.
   */
  #saveKeys(): void {
    clearTimeout(this.#retryTimer)
    const [file, keys] = [this.#path, keysAsBuffers(this.#keyring.keys)]
    try {
      // The file may already have these keys: after a reload, if agents share it, or if it is mounted
      // read-only and was updated externally.
      if (!this.#fileHasKeys(keys)) writeKeys(file, keys, () => this.#throwIfFileEdited())
      this.#lastSyncedKeys = keys
      this.#keyring.unsaved = undefined
      this.#log.info?.({ file, keys: keys.length }, 'saved the changed keys to the keys file')
    } catch (error) {
      if (this.#keyring.unsaved === undefined)
        this.#log.error?.({ file, error }, 'the keys have changed, but the file could not be written')
      this.#keyring.unsaved = `${file} cannot be written: ${messageOf(error)}`
      this.#retryTimer = setTimeout(() => this.#saveKeys(), SAVE_RETRY_DELAY_MS).unref()
    }
  }
}
