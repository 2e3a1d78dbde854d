import { codeOf, HearsayError, messageOf } from '../../common/errors.ts'
import { CLAIM_SPACE } from '../../common/lock-names.ts'
import { reasonOf } from '../../common/reasons.ts'
import { performance, sleep } from '../../common/timers.ts'
import { outsideTrace } from '../../common/untraced.ts'
import type { HealthProbe } from '../../internals.ts'
import type { Locks } from '../lock.ts'
import { splitClaimKey, undecidedError } from './claims.ts'
import type { ClaimLock } from './quorum.ts'

/**
 * Claims count as stopped if a free lock takes longer. It equals their default timeout, because a shorter
 * wait skips no job, and is normal while servers start one after another.
 */
const STOPPED_AFTER_MS = 30_000
/** The timeout of each check, whose error names the current cause. */
const CHECK_TIMEOUT_MS = 10_000
/** The pause between two checks, in which a process with no other work can exit. */
const RECHECK_DELAY_MS = 100

/** Why a lock was not granted, without the name of that internal lock. */
function causeOf(error: unknown): string {
  const reason = reasonOf(error)
  return reason?.is === 'lock-not-granted' ? reason.cause : messageOf(error)
}

/** Acquires the locks under which claims are decided, and reports when this member gets none. */
export class ClaimLocks {
  readonly #locks: Pick<Locks, 'acquire' | 'haveEnded'>
  readonly #name: string
  readonly #healthChanged: () => void
  #isChecking = false
  /** Why this member gets no lock, once its claims count as stopped. */
  #stopCause: string | undefined

  /** `name` is the name of this member. */
  constructor(locks: Pick<Locks, 'acquire' | 'haveEnded'>, name: string, healthChanged: () => void) {
    this.#locks = locks
    this.#name = name
    this.#healthChanged = healthChanged
  }

  /** Reports `jobs-stopped` while {@link check} keeps failing. */
  readonly probe: HealthProbe = () =>
    this.#stopCause === undefined
      ? undefined
      : { code: 'jobs-stopped', own: true, detail: this.#stopCause, facts: {} }

  /** Acquires the lock of a claim. `fullKey` includes the namespace. */
  async acquire(fullKey: string, wait: { timeoutMs: number; signal: AbortSignal }): Promise<ClaimLock> {
    const { space, key } = splitClaimKey(fullKey)
    try {
      return await this.#locks.acquire(`${CLAIM_SPACE}/${space}`, key, wait)
    } catch (error) {
      const code = codeOf(error)
      if (code === 'ERR_HEARSAY_TIMEOUT') throw undecidedError(fullKey, causeOf(error))
      if (code !== 'ERR_HEARSAY_NO_QUORUM') throw error
      const optOut = 'To claim without a quorum, and risk a second winner, pass `minMembers: 1`'
      throw new HearsayError(code, `the claim of '${key}' needs a quorum: ${causeOf(error)}. ${optOut}`)
    }
  }

  /**
   * Requests a lock that no other member wants, in the background, until it is granted. That distinguishes a
   * missing quorum from a contended key, and notices the recovery without another claim.
   */
  check(): void {
    if (this.#isChecking) return
    this.#isChecking = true
    void outsideTrace(() => this.#checkUntilGranted())
  }

  async #checkUntilGranted(): Promise<void> {
    const stoppedAt = performance.now() + STOPPED_AFTER_MS
    for (let cause = await this.#tryFreeLock(); cause !== undefined; cause = await this.#tryFreeLock()) {
      if (performance.now() >= stoppedAt) this.#setStopCause(cause)
      await sleep(RECHECK_DELAY_MS, { ref: false })
    }
    this.#isChecking = false
    this.#setStopCause(undefined)
  }

  #setStopCause(cause: string | undefined): void {
    if (cause === this.#stopCause) return
    this.#stopCause = cause
    this.#healthChanged()
  }

  /** Resolves with the cause if the lock is not granted, unless this member is leaving. */
  async #tryFreeLock(): Promise<string | undefined> {
    try {
      const wait = { timeoutMs: CHECK_TIMEOUT_MS }
      const lock = await this.#locks.acquire(CLAIM_SPACE, this.#name, wait, true, false)
      await lock.release()
      return undefined
    } catch (error) {
      return this.#locks.haveEnded ? undefined : causeOf(error)
    }
  }
}
