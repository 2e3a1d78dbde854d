import { attempt, callAddon, codeOf, HearsayError, type HearsayErrorCode } from '../common/errors.js'
import { sleep } from '../common/timers.js'
import type { NativeCluster, RoundStatus } from '../native.js'
import type { CheckedFence } from './fence.js'

/** Maximum members that an error message lists by name. */
const NAMED_MAX = 10
/** How often a suspended round checks whether it can resume. */
const SUSPENDED_POLL_MS = 50

/** @internal The lock of a state key, which a round holds. */
export interface KeyLock {
  /** The addon's request id of the lock. */
  readonly request: number
  /** Resolves at this lock's next `updateAdvanced` event. Rejects if the lock is lost or released first. */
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
  /** The new TTL, or undefined for none; `kept` leaves the expiry time as it was. */
  ttlMs: number | undefined | 'kept'
}

/** @internal Begins the rounds of `state.update`. The protocol is in `crates/proto/src/updates`. */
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

  /**
   * Describes what a call is waiting for, for its timeout error. `round` is undefined until this member holds
   * the key's lock.
   */
  obstacle(round: Round | undefined): { code: HearsayErrorCode; text: string } {
    const voters = attempt(() => this.#host.native().missingQuorum())
    if (typeof voters === 'string') return { code: 'ERR_HEARSAY_NO_QUORUM', text: `no quorum: ${voters}` }
    return { code: 'ERR_HEARSAY_TIMEOUT', text: describe(round?.status()) }
  }
}

/**
 * @internal One read and one write of a key under its lock. Its waits reject with `ERR_HEARSAY_LOCK_LOST`,
 * `ERR_HEARSAY_STORE_FULL` or `ERR_HEARSAY_STOPPED`.
 *
 * The addon suspends a round that makes no progress, and releases its lock (`U9`). The round then waits
 * without the lock.
 */
export class Round {
  readonly #host: RoundHost
  readonly #key: string
  #lock: KeyLock
  /** Cancels the wait for a new lock. */
  #relocking: AbortController | undefined
  #hasWritten = false
  #isConfirmed = false

  constructor(host: RoundHost, key: string, lock: KeyLock) {
    this.#host = host
    this.#key = key
    this.#lock = lock
  }

  /** Whether {@link Round.commit} has written, so that its outcome may take effect even if it rejects. */
  get hasWritten(): boolean {
    return this.#hasWritten
  }

  /**
   * Resolves when this member has the newest value, and a stamp above that of every earlier round (`U5`,
   * `U6`).
   */
  async prepare(): Promise<void> {
    this.#call((native) => native.beginUpdate(this.#lock.request, this.#key))
    if (!(await this.#advanced())) await this.#resume()
  }

  /** The encoded value. */
  read(): Buffer | undefined {
    const bytes = this.#call((native) => native.readUpdate(this.#lock.request, this.#key))
    // The addon drops the round with its lock, and that must not look like a missing key.
    if (!this.#host.locks.holds(this.#lock.request)) throw keyLockLost()
    return bytes ?? undefined
  }

  /**
   * Writes while the lock of the key and `fence` are held (`U3`), and resolves when all live members have the
   * write (`U4`).
   */
  async commit(outcome: Outcome, fence: CheckedFence | undefined): Promise<void> {
    while (!this.#write(outcome, fence)) await this.#resume()
    this.#hasWritten = true
    while (!(await this.#advanced())) {
      // The value is written back like any value that a round has read (`U7`), which changes nothing and so
      // needs no fence.
      do await this.#resume()
      while (!this.#write({ bytes: outcome.bytes, ttlMs: 'kept' }, undefined))
    }
    this.#isConfirmed = true
  }

  /** What the round is waiting for; undefined if the addon has dropped it. */
  status(): RoundStatus | undefined {
    return attempt(() => this.#host.native().updateStatus(this.#lock.request, this.#key)) ?? undefined
  }

  /** Releases the lock, which also cancels a wait. */
  end(): void {
    if (!this.#isConfirmed) attempt(() => this.#host.native().endUpdate(this.#lock.request, this.#key))
    this.#relocking?.abort()
    void this.#lock.release()
  }

  /** Returns false, and writes nothing, if the lock of the key is not held. */
  #write({ bytes, ttlMs }: Outcome, fence: CheckedFence | undefined): boolean {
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
    return written === 'written'
  }

  /** Waits for the current stage. Resolves with false if the key's lock is lost first. */
  async #advanced(): Promise<boolean> {
    try {
      await this.#lock.advanced()
      return true
    } catch (error) {
      if (codeOf(error) === 'ERR_HEARSAY_LOCK_LOST') return false
      throw error
    }
  }

  /**
   * Reacquires the lock, and resolves when the round is prepared again. Rejects unless the round was
   * suspended and is still current (`U10`).
   */
  async #resume(): Promise<void> {
    do {
      // Taking the lock before the silent members answer would stall the other callers again.
      while (this.#isObstructed()) await sleep(SUSPENDED_POLL_MS)
      this.#relocking = new AbortController()
      const before = this.#lock.request
      this.#lock = await this.#host.locks.lockStateKey(this.#key, this.#relocking.signal)
      this.#call((native) => native.resumeUpdate(before, this.#lock.request, this.#key))
    } while (!(await this.#advanced()))
  }

  /** Whether the suspended round must wait longer. Throws if it cannot resume. */
  #isObstructed(): boolean {
    const status = this.#call((native) => native.updateStatus(this.#lock.request, this.#key))
    if (!status?.isSuspended) throw keyLockLost()
    if (status.obstacle === 'noRoom') throw new HearsayError('ERR_HEARSAY_STORE_FULL', describe(status))
    return status.obstacle !== undefined
  }

  #call<T>(act: (native: NativeCluster) => T): T {
    return callAddon(this.#host.native(), act)
  }
}

/** Explains why a round is stuck, for an error message. */
function describe(status: RoundStatus | undefined): string {
  const { obstacle, members = [] } = status ?? {}
  const more = members.length > NAMED_MAX ? ` and ${members.length - NAMED_MAX} more` : ''
  const names = `${members.slice(0, NAMED_MAX).join(', ')}${more}`
  switch (obstacle) {
    case 'silent':
      return `no answer from ${names}`
    case 'fewVoters':
      return 'too few voters have answered'
    case 'noRoom':
      return `there is no room for the value on ${names}; free memory or delete keys`
    case 'missingValue':
      return `${names} had no room for the newest value, and no live member has it; restore a member that has it, or set the key`
    default:
      return 'this member did not get the lock of the key'
  }
}

/** @internal The error of a round that has lost its lock. */
export function keyLockLost(): HearsayError {
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', 'this member lost the lock of the key')
}

function notHeld(fence: CheckedFence): HearsayError {
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', `the lock '${fence.key}' is no longer held`)
}
