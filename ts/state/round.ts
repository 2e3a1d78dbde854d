import { attempt, callAddon, HearsayError, type HearsayErrorCode } from '../common/errors.js'
import type { NativeCluster } from '../native.js'
import type { CheckedFence } from './fence.js'

/** Most members that an error names. */
const NAMED_MAX = 10

/** @internal The lock of a state key, which a round holds. */
export interface KeyLock {
  /** The number by which the addon knows the lock. */
  readonly request: number
  /** Resolves with the next event `updateAdvanced` of this lock. Rejects if the lock ends first. */
  advanced(): Promise<void>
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
}

/** @internal What a round writes. */
export interface Outcome {
  /** Undefined deletes the key. */
  bytes: Buffer | undefined
  /** The TTL of a key that the round creates; `kept` for one that existed throughout. */
  ttlMs: number | undefined | 'kept'
}

/** @internal Begins the rounds of `state.update`. The protocol is in `crates/proto/src/gossip/updates`. */
export class Rounds {
  readonly #host: RoundHost

  constructor(host: RoundHost) {
    this.#host = host
  }

  /** Resolves when this member has the lock of the key. */
  async begin(key: string, signal: AbortSignal): Promise<Round> {
    return new Round(this.#host, key, await this.#host.locks.lockStateKey(key, signal))
  }

  /** Throws `ERR_HEARSAY_LOCK_LOST` unless the caller's lock is held. */
  checkFence(fence: CheckedFence | undefined): void {
    if (fence !== undefined && !this.#host.locks.holds(fence.request)) throw notHeld(fence)
  }

  /** What a call is waiting for. `round` is undefined until this member has the lock of the key. */
  obstacle(round: Round | undefined): { code: HearsayErrorCode; text: string } {
    const voters = attempt(() => this.#host.native().missingQuorum())
    if (typeof voters === 'string') return { code: 'ERR_HEARSAY_NO_QUORUM', text: `no quorum: ${voters}` }
    const code = 'ERR_HEARSAY_TIMEOUT'
    if (round === undefined) return { code, text: 'this member did not get the lock of the key' }
    const names = round.awaited()
    if (names.length === 0) return { code, text: 'too few voters have answered' }
    const more = names.length > NAMED_MAX ? ` and ${names.length - NAMED_MAX} more` : ''
    return { code, text: `no answer from ${names.slice(0, NAMED_MAX).join(', ')}${more}` }
  }
}

/** @internal One read and one write of a key under its lock. Its waits reject with `ERR_HEARSAY_LOCK_LOST` or `ERR_HEARSAY_STOPPED`. */
export class Round {
  readonly #host: RoundHost
  readonly #key: string
  readonly #lock: KeyLock
  #isConfirmed = false

  constructor(host: RoundHost, key: string, lock: KeyLock) {
    this.#host = host
    this.#key = key
    this.#lock = lock
  }

  /** Resolves when this member has the newest value, and a stamp above that of every earlier round (`U5`, `U6`). */
  async prepare(): Promise<void> {
    this.#call((native) => native.beginUpdate(this.#lock.request, this.#key))
    await this.#lock.advanced()
  }

  /** The encoded value. */
  read(): Buffer | undefined {
    const bytes = this.#call((native) => native.readUpdate(this.#lock.request, this.#key))
    // The addon drops the round with its lock, and that must not look like a missing key.
    if (!this.#host.locks.holds(this.#lock.request)) throw keyLockLost()
    return bytes ?? undefined
  }

  /** Throws `ERR_HEARSAY_LOCK_LOST`, and writes nothing, unless the lock of the key and `fence` are held (`U3`). */
  write({ bytes, ttlMs }: Outcome, fence: CheckedFence | undefined): void {
    const keepsTtl = ttlMs === 'kept'
    const written = this.#call((native) =>
      native.writeUpdate(
        this.#lock.request,
        this.#key,
        bytes,
        keepsTtl,
        keepsTtl ? undefined : ttlMs,
        fence?.request,
      ),
    )
    if (written === 'fenced' && fence !== undefined) throw notHeld(fence)
    if (written !== 'written') throw keyLockLost()
  }

  /** Resolves when all live members have the write (`U4`). */
  async confirm(): Promise<void> {
    await this.#lock.advanced()
    this.#isConfirmed = true
  }

  /** Names of the live members that have not answered. */
  awaited(): string[] {
    return attempt(() => this.#host.native().updateAwaits(this.#lock.request, this.#key)) ?? []
  }

  /** Releases the lock, which also cancels a wait. */
  end(): void {
    if (!this.#isConfirmed) attempt(() => this.#host.native().endUpdate(this.#lock.request, this.#key))
    void this.#lock.release()
  }

  #call<T>(act: (native: NativeCluster) => T): T {
    return callAddon(this.#host.native(), act)
  }
}

/** @internal The error of a round whose lock has ended. */
export function keyLockLost(): HearsayError {
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', 'this member lost the lock of the key')
}

function notHeld(fence: CheckedFence): HearsayError {
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', `the lock '${fence.key}' is no longer held`)
}
