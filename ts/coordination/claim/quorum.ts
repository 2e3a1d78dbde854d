import { linkedAbortController } from '../../common/abort.ts'
import { codeOf, HearsayError, throwIfAborted } from '../../common/errors.ts'
import type { Held } from '../lock.ts'
import type { Voter } from '../voters.ts'
import {
  type ClaimCall,
  type ClaimRequest,
  type Claims,
  type ClaimsHost,
  type Grant,
  REQUEST_TIMEOUT_MS,
  undecidedError,
  type Verdict,
} from './claims.ts'
import type { ClaimPermits } from './permits.ts'

/** How often a call that waits for its key's lock checks whether another call has won the key. */
const POLL_INTERVAL_MS = 100

/** The lock under which a claim is decided. */
export type ClaimLock = Pick<Held, 'valid' | 'release'>

/** What a claim needs to know about a voter of the locks. */
export type LockVoter = Pick<Voter, 'name' | 'status' | 'coordinator'>

/** What claims with a quorum need of their cluster. Tests implement it in virtual time. */
export interface QuorumHost extends ClaimsHost {
  /** Separate from those of the vote, so that claims with `minMembers` never wait behind a missing quorum. */
  lockPermits: ClaimPermits
  /** Acquires the lock of a claim's key. Rejects as `cluster.lock` does. */
  lock(key: string, wait: { timeoutMs: number; signal: AbortSignal }): Promise<ClaimLock>
  lockVoters(): LockVoter[]
  /** Whether a member has reported that its event loop is blocked. */
  isReportedBlocked(member: string): boolean
  /** Called while a claim waits for its lock, and when it gives up. */
  lockDelayed(): void
}

/**
 * Whether the voters that pass `counts` are a quorum: more than half, or half with the coordinator. As for
 * locks, voters that have exited are left out.
 */
function isQuorum(voters: readonly LockVoter[], counts: (name: string) => boolean): boolean {
  const remaining = voters.filter(({ status }) => status !== 'exited')
  const counted = remaining.filter(({ name, status }) => status === 'alive' && name !== null && counts(name))
  const surplus = 2 * counted.length - remaining.length
  return surplus > 0 || (surplus === 0 && counted.some(({ coordinator }) => coordinator))
}

/**
 * One `claim` call without `minMembers`. It runs the vote of {@link Claims} under a lock on the key (`C9`),
 * and has the voters of the locks confirm the result (`C10`).
 */
export class QuorumClaim {
  readonly #host: QuorumHost
  readonly #claims: Claims
  readonly #key: string
  readonly #ttlMs: number
  readonly #signal: AbortSignal | undefined
  readonly #deadline: number
  /** The id of the last attempt that each voter was asked to confirm. */
  readonly #asked = new Map<string, string>()
  /** Whether the last confirmation had a quorum only with voters whose event loops are blocked. */
  #needsReplication = false

  constructor(host: QuorumHost, claims: Claims, key: string, call: Omit<ClaimCall, 'minMembers'>) {
    this.#host = host
    this.#claims = claims
    this.#key = key
    this.#ttlMs = call.ttlMs
    this.#signal = call.signal
    this.#deadline = host.now() + call.timeoutMs
  }

  /** Resolves with true if this call has won the key. */
  async decide(): Promise<boolean> {
    // Under the lock, this wait would delay all other callers.
    await this.#claims.waitUntilMet(this.#key, this.#deadline, this.#signal)
    if (this.#isClaimed()) return false
    const { lockPermits } = this.#host
    if (!(await lockPermits.acquire(this.#remainingMs(), this.#signal))) {
      if (this.#isClaimed()) return false
      throw undecidedError(this.#key, 'earlier claims of this member were still in progress')
    }
    try {
      return await this.#lockAndDecide()
    } finally {
      lockPermits.release()
    }
  }

  /** Starts again whenever the lease expires before the decision. */
  async #lockAndDecide(): Promise<boolean> {
    while (!this.#isClaimed()) {
      const lock = await this.#acquireLock()
      if (lock === undefined) break
      try {
        return await this.#decideUnder(lock)
      } catch (error) {
        if (codeOf(error) !== 'ERR_HEARSAY_LOCK_LOST') throw error
      } finally {
        await lock.release()
      }
    }
    return false
  }

  #isClaimed(): boolean {
    return this.#host.read(this.#key) !== undefined
  }

  #remainingMs(): number {
    return Math.max(1, Math.ceil(this.#deadline - this.#host.now()))
  }

  /**
   * Resolves with the key's lock, or with undefined once the key is claimed. A caller that has lost thus
   * waits neither for the callers ahead of it nor for a quorum.
   */
  async #acquireLock(): Promise<ClaimLock | undefined> {
    const host = this.#host
    const { controller, unlink } = linkedAbortController(this.#signal)
    const poll = (): void => {
      if (this.#isClaimed()) controller.abort()
      else {
        host.lockDelayed()
        cancelPoll = host.later(POLL_INTERVAL_MS, poll)
      }
    }
    let cancelPoll = host.later(POLL_INTERVAL_MS, poll)
    try {
      return await host.lock(this.#key, { timeoutMs: this.#remainingMs(), signal: controller.signal })
    } catch (error) {
      throwIfAborted(this.#signal)
      if (controller.signal.aborted || this.#isClaimed()) return undefined
      host.lockDelayed()
      throw error
    } finally {
      cancelPoll()
      unlink()
    }
  }

  async #decideUnder(lock: ClaimLock): Promise<boolean> {
    const call = { ttlMs: this.#ttlMs, minMembers: 1, timeoutMs: this.#remainingMs(), signal: this.#signal }
    let hasWon = false
    try {
      hasWon = await this.#claims.claim(this.#key, call, (grant) => this.#confirm(grant, lock))
    } finally {
      if (!hasWon) this.#withdraw()
    }
    if (hasWon && this.#needsReplication) await this.#replicate(lock)
    return hasWon
  }

  /**
   * Has a quorum reserve the key. The lock alone is not enough: right after a partition, its holder can lack
   * the claims of the other side, and the vote can still exclude that side.
   */
  async #confirm(grant: Grant, lock: ClaimLock): Promise<Verdict> {
    const host = this.#host
    const voters = host.lockVoters()
    const answers = new Map<string, Verdict>()
    const ask = async ({ name, status }: LockVoter): Promise<void> => {
      if (name === null || status !== 'alive' || host.isReportedBlocked(name)) return
      this.#asked.set(name, grant.id)
      const answer = await this.#request(name, grant)
      if (answer !== undefined) answers.set(name, answer)
    }
    if (lock.valid) await Promise.all(voters.map(ask))
    if (!lock.valid) throw new HearsayError('ERR_HEARSAY_LOCK_LOST', 'the lock of the claim was lost')
    const refusals = [...answers.values()].filter((answer) => answer !== 'yes')
    if (refusals.length > 0) return refusals.find((answer) => answer !== 'later') ?? 'later'
    this.#needsReplication = !isQuorum(voters, (name) => answers.has(name))
    return isQuorum(voters, (name) => answers.has(name) || host.isReportedBlocked(name)) ? 'yes' : 'later'
  }

  /**
   * Waits until the blocked voters have the claim in their state, for which they need no event loop. The
   * caller's timeout and signal no longer apply: the key is taken, so giving up would lose the job.
   */
  async #replicate(lock: ClaimLock): Promise<void> {
    const host = this.#host
    const isReplicated = await host.replicated(this.#key, REQUEST_TIMEOUT_MS)
    // Replication skips dead members, so it also succeeds on the minority side.
    if (isReplicated && lock.valid && isQuorum(host.lockVoters(), () => true)) return
    throw undecidedError(this.#key, 'it did not reach a quorum; its key stays taken until the TTL expires')
  }

  #withdraw(): void {
    for (const [voter, id] of this.#asked) void this.#request(voter, { ask: 'forget', key: this.#key, id })
    this.#asked.clear()
  }

  /** Resolves with a voter's answer, or with undefined if it is unreachable. */
  #request(voter: string, request: ClaimRequest): Promise<Verdict | undefined> {
    const host = this.#host
    const answer =
      voter === host.name ? this.#claims.answer(request) : host.request(voter, request, REQUEST_TIMEOUT_MS)
    return answer.catch(() => undefined)
  }
}
