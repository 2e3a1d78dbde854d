import { statSync } from 'node:fs'
import { isDeepStrictEqual } from 'node:util'
import type { Cluster } from '../cluster.js'
import { attempt, messageOf } from '../common/errors.js'
import type { Logger } from '../common/log.js'
import { keyringOf } from '../internals.js'
import type { Keyring } from '../operation/operator/keyring.js'
import { isOpen, readKeys, writeKeys } from './keys-file.js'

/** Delay before a failed write of the keys file is retried. */
const SAVE_RETRY_DELAY_MS = 5_000
/**
 * How long the keys file must have been empty before it is overwritten. A newly emptied file may be in the
 * middle of a shell redirection such as `command > file`.
 */
const EMPTY_SETTLE_MS = 5_000

const EDITED =
  'it was changed since the agent read it, and is not overwritten; send SIGHUP or restart the agent to load it'

const bytesOf = (keys: readonly (string | Uint8Array)[]): Buffer[] =>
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
  #known: Buffer[]
  #retry: NodeJS.Timeout | undefined

  /** `first` are the keys that were read from the file before the member started. */
  constructor(cluster: Cluster, path: string, first: readonly string[], log: Logger) {
    this.#cluster = cluster
    this.#keyring = keyringOf(cluster)
    this.#path = path
    this.#log = log
    this.#known = bytesOf(first)
    if (isOpen(path)) log.warn?.({ file: path }, 'other users can read the keys file: run chmod 600')
    this.#keyring.onChange = () => this.#save()
    // A key rotation may have changed the keyring while the member was joining.
    if (!isDeepStrictEqual(this.#known, bytesOf(this.#keyring.keys))) this.#save()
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

  #fileHas(keys: Buffer[]): boolean {
    return isDeepStrictEqual(
      attempt(() => bytesOf(readKeys(this.#path))),
      keys,
    )
  }

  #checkUnedited(): void {
    const { size, mtimeMs } = statSync(this.#path)
    const isBlank = size === 0 && Date.now() - mtimeMs >= EMPTY_SETTLE_MS
    if (!isBlank && !this.#fileHas(this.#known)) throw new Error(EDITED)
  }

  /**
   * Writes the member's current keys to the keys file, and retries after a failure. Until it succeeds,
   * `hearsay keys` reports that this member would restart with other keys.
   */
  #save(): void {
    clearTimeout(this.#retry)
    const [file, keys] = [this.#path, bytesOf(this.#keyring.keys)]
    try {
      // The file may already have these keys: after a reload, if agents share it, or if it is mounted
      // read-only and was updated externally.
      if (!this.#fileHas(keys)) writeKeys(file, keys, () => this.#checkUnedited())
      this.#known = keys
      this.#keyring.unsaved = undefined
      this.#log.info?.({ file, keys: keys.length }, 'saved the changed keys to the keys file')
    } catch (error) {
      if (this.#keyring.unsaved === undefined)
        this.#log.error?.({ file, error }, 'the keys have changed, but the file could not be written')
      this.#keyring.unsaved = `${file} cannot be written: ${messageOf(error)}`
      this.#retry = setTimeout(() => this.#save(), SAVE_RETRY_DELAY_MS).unref()
    }
  }
}
