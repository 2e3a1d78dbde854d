import { attempt, callAddon, codeOf, HearsayError, type HearsayErrorCode } from '../common/errors.ts'
import { stateKeyLockName } from '../common/lock-names.ts'
import { sleep } from '../common/timers.ts'
import type { NativeCluster, RoundStatus } from '../native.ts'
import type { CheckedFence } from './fence.ts'
import type { Awaited } from './slow-calls.ts'

/** Maximum members that an error message lists by name. */
const LISTED_MEMBERS_MAX = 10
/** How often an atomic update that was suspended for lack of progress checks whether it can resume. */
const SUSPENDED_POLL_MS = 50

/** @internal The lock on a state key, which `state.update` holds while it reads and writes the key. */
export interface KeyLock {
  /** The addon's request id of the lock. */
  readonly request: number
  /**
   * Resolves when the addon has completed the update's current stage (the event `updateAdvanced`). Rejects if
   * the lock is lost or released first.
   */
  advanced(): Promise<void>
  release(): Promise<void>
}

/** @internal What {@link Rounds} and {@link Round} need of their cluster. */
export interface RoundHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  locks: {
    /** Waits for the lock of a state key until `signal` is aborted (`U1`). */
    lockStateKey(key: string, signal: AbortSignal): Promise<KeyLock>
    holds(request: number): boolean
  }
}

/** @internal The value and TTL that an atomic update writes. */
export interface Outcome {
  /** The encoded value, or undefined to delete the key. */
  bytes: Buffer | undefined
  /** The new TTL, or undefined for none; `kept` leaves the expiry time as it was. */
  ttlMs: number | undefined | 'kept'
}

/**
 * @internal Starts the rounds of `state.update`. A round is one read-modify-write of a key under its lock.
 * The protocol is in `crates/proto/src/coordination/updates`.
 */
export class Rounds {
  readonly #host: RoundHost

  constructor(host: RoundHost) {
    this.#host = host
  }

  /** Acquires the lock of a state key, and resolves with a round that can read and write the key. */
  async begin(key: string, signal: AbortSignal): Promise<Round> {
    return new Round(this.#host, key, await this.#host.locks.lockStateKey(key, signal))
  }

  /** How long a round can wait for a lost host, in milliseconds. */
  detectionMs(): number {
    return Math.ceil(this.#read((native) => native.detectionMs()) ?? 0)
  }

  /** Throws `ERR_HEARSAY_LOCK_LOST` if the caller passed a `lock` option and that lock is no longer held. */
  checkFence(fence: CheckedFence | undefined): void {
    if (fence !== undefined && !this.#host.locks.holds(fence.request)) throw lockNotHeldError(fence)
  }

  /**
   * Describes what a `state.update` call is waiting for, for its timeout error. `round` is undefined until
   * this member holds the key's lock.
   */
  explainTimeout(key: string, round: Round | undefined): { code: HearsayErrorCode; text: string } {
    const voters = this.#read((native) => native.missingQuorum() ?? native.silentQuorum())
    if (voters !== undefined) return { code: 'ERR_HEARSAY_NO_QUORUM', text: `no quorum: ${voters}` }
    const status = round?.status()
    const other = status?.obstacle === undefined ? this.#awaitedForLock(key) : undefined
    const role = other?.isHolder ? 'queued behind' : 'waited for the lock coordinator'
    const why = other === undefined ? '' : `; it ${role} ${other.name}`
    return { code: 'ERR_HEARSAY_TIMEOUT', text: describeObstacle(status) + why }
  }

  /** What the updates of a key are waiting for at this moment, for the list of slow calls. */
  awaited(key: string, round: Round | undefined): Awaited | undefined {
    const { obstacle, members = [] } = round?.status() ?? {}
    if (obstacle === 'silent') return { reason: 'answer', members }
    if (obstacle === 'noRoom' || obstacle === 'missingValue') return { reason: 'room', members }
    const other = this.#awaitedForLock(key)
    if (other?.isHolder) return { reason: 'lock-holder', members: [other.name] }
    if (obstacle === 'fewVoters' || this.#read((native) => native.missingQuorum()) !== undefined) {
      const lost = this.#read((native) => native.voters())?.filter(({ status }) => status !== 'alive')
      return { reason: 'quorum', members: lost?.flatMap(({ name }) => name ?? []) ?? [] }
    }
    return other && { reason: 'lock-coordinator', members: [other.name] }
  }

  #awaitedForLock(key: string): { name: string; isHolder: boolean } | undefined {
    return this.#read((native) => native.awaitedForLock(stateKeyLockName(key)))
  }

  /** Returns undefined if the member has stopped. */
  #read<T>(act: (native: NativeCluster) => T | null): T | undefined {
    return attempt(() => act(this.#host.native())) ?? undefined
  }
}

/**
 * @internal One read-modify-write of a state key under its lock. Its async methods reject with
 * `ERR_HEARSAY_LOCK_LOST`, `ERR_HEARSAY_STORE_FULL` or `ERR_HEARSAY_STOPPED`.
 *
 * If a round makes no progress, the addon suspends it and releases the lock (`U9`). The round reacquires the
 * lock once it can continue.
 */
export class Round {
  readonly #host: RoundHost
  readonly #key: string
  #lock: KeyLock
  /** Cancels the wait to reacquire the key's lock after this round was suspended. */
  #relockController: AbortController | undefined
  #hasWritten = false
  #isConfirmed = false

  constructor(host: RoundHost, key: string, lock: KeyLock) {
    this.#host = host
    this.#key = key
    this.#lock = lock
  }

  /**
   * Whether {@link Round.commit} has written the value. The write may then take effect even if `commit`
   * rejects.
   */
  get hasWritten(): boolean {
    return this.#hasWritten
  }

  /**
   * Prepares to read the key. Resolves when this member has the newest value, and a version for its write
   * that is higher than that of every earlier update of the key (`U5`, `U6`).
   */
  async prepare(): Promise<void> {
    this.#callAddon((native) => native.beginUpdate(this.#lock.request, this.#key))
    if (!(await this.#waitForStage())) await this.#resume()
  }

  /** Returns the key's current encoded value, or undefined if it has none. */
  read(): Buffer | undefined {
    const bytes = this.#callAddon((native) => native.readUpdate(this.#lock.request, this.#key))
    // If the lock was lost, the addon returns no value. Throw, so that this does not look like a missing key.
    if (!this.#host.locks.holds(this.#lock.request)) throw keyLockLostError()
    return bytes ?? undefined
  }

  /**
   * Writes the new value, provided that the key's lock and the caller's own lock (`fence`) are still held
   * (`U3`). Resolves when all live members have the write (`U4`).
   */
  async commit(outcome: Outcome, fence: CheckedFence | undefined): Promise<void> {
    while (!this.#write(outcome, fence)) await this.#resume()
    this.#hasWritten = true
    while (!(await this.#waitForStage())) {
      // The key's lock was lost before all members confirmed the write. Reacquire it and write the same value
      // again (`U7`). That changes nothing, so the caller's own lock need not be checked.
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
    this.#relockController?.abort()
    void this.#lock.release()
  }

  /** Returns false, and writes nothing, if the lock of the key is not held. */
  #write({ bytes, ttlMs }: Outcome, fence: CheckedFence | undefined): boolean {
    const keepsTtl = ttlMs === 'kept'
    const written = this.#callAddon((native) =>
      native.writeUpdate(
        this.#lock.request,
        this.#key,
        bytes,
        keepsTtl,
        keepsTtl ? undefined : ttlMs,
        fence?.request,
      ),
    )
    if (written === 'fenced' && fence !== undefined) throw lockNotHeldError(fence)
    return written === 'written'
  }

  /**
   * Waits until the addon completes the current read or write. Resolves with false if the key's lock is lost
   * first.
   */
  async #waitForStage(): Promise<boolean> {
    try {
      await this.#lock.advanced()
      return true
    } catch (error) {
      if (codeOf(error) === 'ERR_HEARSAY_LOCK_LOST') return false
      throw error
    }
  }

  /**
   * Reacquires the key's lock, and resolves when this round can write again. Rejects if the addon did not
   * suspend the round, or if the round is outdated (`U10`).
   */
  async #resume(): Promise<void> {
    do {
      // Wait without the lock until the unresponsive members answer. Holding it would stall other callers
      // again.
      while (this.#isStillStuck()) await sleep(SUSPENDED_POLL_MS)
      this.#relockController = new AbortController()
      const before = this.#lock.request
      this.#lock = await this.#host.locks.lockStateKey(this.#key, this.#relockController.signal)
      this.#callAddon((native) => native.resumeUpdate(before, this.#lock.request, this.#key))
    } while (!(await this.#waitForStage()))
  }

  /** Whether this suspended update is still unable to make progress. Throws if it can never resume. */
  #isStillStuck(): boolean {
    const status = this.#callAddon((native) => native.updateStatus(this.#lock.request, this.#key))
    if (!status?.isSuspended) throw keyLockLostError()
    if (status.obstacle === 'noRoom')
      throw new HearsayError('ERR_HEARSAY_STORE_FULL', describeObstacle(status))
    return status.obstacle !== undefined
  }

  #callAddon<T>(act: (native: NativeCluster) => T): T {
    return callAddon(this.#host.native(), act)
  }
}

/** Explains why an atomic update is stuck, for an error message. */
function describeObstacle(status: RoundStatus | undefined): string {
  const { obstacle, members = [] } = status ?? {}
  const more = members.length > LISTED_MEMBERS_MAX ? ` and ${members.length - LISTED_MEMBERS_MAX} more` : ''
  const names = `${members.slice(0, LISTED_MEMBERS_MAX).join(', ')}${more}`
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

/** @internal The error of an atomic update that has lost the lock of its key. */
export function keyLockLostError(): HearsayError {
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', 'this member lost the lock of the key')
}

function lockNotHeldError(fence: CheckedFence): HearsayError {
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', `the lock '${fence.key}' is no longer held`)
}
