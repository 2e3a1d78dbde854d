import { callAddon, HearsayError, type HearsayErrorCode } from '../common/errors.js'
import type { NativeCluster } from '../native.js'
import type { Spread } from './spread.js'

/** @internal The lock of a state key, which a round holds. */
export interface KeyLock {
  /** The number by which the addon knows the lock. */
  readonly request: number
  release(): Promise<void>
}

/** @internal What rounds need of their cluster. */
export interface RoundHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  locks: {
    /** Waits for the lock of a state key until `signal` is aborted (`U1`). */
    lockStateKey(key: string, signal: AbortSignal): Promise<KeyLock>
    holds(request: number): boolean
  }
  spread(key: string, given: string, options: Spread): Promise<void>
}

/** @internal What a round writes. */
export interface Outcome {
  /** Undefined deletes the key. */
  bytes: Buffer | undefined
  /** The TTL of a key that the round creates; `kept` for one that existed throughout. */
  ttlMs: number | undefined | 'kept'
}

/** @internal Begins the rounds of `state.update`. */
export class Rounds {
  readonly #host: RoundHost

  constructor(host: RoundHost) {
    this.#host = host
  }

  /** Resolves when this member has the lock of the key. Aborting `signal` cancels the round at any stage. */
  async begin(key: string, signal: AbortSignal): Promise<Round> {
    return new Round(this.#host, key, await this.#host.locks.lockStateKey(key, signal), signal)
  }

  /** Whether this member holds the lock of this request now. */
  holds(request: number): boolean {
    return this.#host.locks.holds(request)
  }

  /** What a call is waiting for. `round` is undefined until this member has the lock of the key. */
  obstacle(round: Round | undefined): { code: HearsayErrorCode; text: string } {
    const text = round === undefined ? 'the lock of the key was not granted' : 'a member has not answered'
    return { code: 'ERR_HEARSAY_TIMEOUT', text }
  }
}

/** @internal One read and one write of a key under its lock. */
export class Round {
  /** Whether all live members have the write. */
  isConfirmed = false
  readonly #host: RoundHost
  readonly #key: string
  readonly #lock: KeyLock
  readonly #signal: AbortSignal
  #hasWritten = false

  constructor(host: RoundHost, key: string, lock: KeyLock, signal: AbortSignal) {
    this.#host = host
    this.#key = key
    this.#lock = lock
    this.#signal = signal
  }

  /** Resolves when the value can be read. Rejects with `ERR_HEARSAY_LOCK_LOST`. */
  async prepare(): Promise<void> {
    this.#checkLock()
  }

  read(): Buffer | undefined {
    return callAddon(this.#host.native(), (native) => native.getBytes(this.#key)) ?? undefined
  }

  /** Returns false, and writes nothing, if the lock `fence` is not held. Throws `ERR_HEARSAY_LOCK_LOST` for the lock of the key. */
  write({ bytes, ttlMs }: Outcome, fence: number | undefined): boolean {
    if (fence !== undefined && !this.#host.locks.holds(fence)) return false
    this.#checkLock()
    this.#hasWritten = callAddon(this.#host.native(), (native) =>
      bytes === undefined
        ? native.delete(this.#key)
        : native.setBytes(this.#key, bytes, ttlMs === 'kept' ? undefined : ttlMs) !== '',
    )
    return true
  }

  /** Resolves when all live members have the write. Rejects with `ERR_HEARSAY_LOCK_LOST`. */
  async confirm(): Promise<void> {
    const options = { others: undefined, timeoutMs: 2_147_483_647, signal: this.#signal }
    if (this.#hasWritten) await this.#host.spread(this.#key, this.#key, options)
    this.#checkLock()
    this.isConfirmed = true
  }

  end(): void {
    void this.#lock.release()
  }

  #checkLock(): void {
    if (this.#host.locks.holds(this.#lock.request)) return
    throw new HearsayError('ERR_HEARSAY_LOCK_LOST', 'this member lost the lock of the key')
  }
}
