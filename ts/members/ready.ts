import { HearsayError } from '../common/errors.ts'
import { untilAborted } from '../common/promises.ts'
import { after, clearInterval, setInterval } from '../common/timers.ts'

/**
 * How often pending `waitFor` and `ready` calls check their condition. Events cover most changes, but no
 * event reports that a member has become ready again.
 */
const POLL_INTERVAL_MS = 250

/** What {@link Waiters} needs of its cluster. */
export interface WaitHost {
  /** The number of live members, including this one; 0 unless this member is running. */
  size(): number
  /** Whether this member has no peers, other than processes that have found no seed either. */
  isAlone(): boolean
  /** Whether this member has joined and received the state. */
  ready(): boolean
  /**
   * Whether this member has received the writes that earlier lock holders replicated. Writes that it rejects,
   * because of its clock or because its store is out of space, count as received.
   */
  synced(): boolean
  /** Why this member is not `synced`, or null if the cause is the initial state transfer. */
  describeCatchUp(): string | null
  /** Descriptions of this member's known problems, for timeout errors. */
  problems(): readonly string[]
}

const RECOVERY_ADVICE =
  'restore the network or the seeds first; if you have confirmed that the missing processes have stopped, run `hearsay recover`'

/** What a call of `waitFor` or `ready` waits for. */
export interface Goal {
  /** Minimum number of live members, including this one. */
  members: number
  /**
   * With `true`, this member must also have joined and received the state, including that of its peers if
   * `members` exceeds 1. With `synced`, it needs only the writes of earlier lock holders, and `members` is ignored.
   */
  ready: boolean | 'synced'
  timeoutMs: number
  signal: AbortSignal | undefined
}

/**
 * The condition for getting a lock: this member has the writes of earlier lock holders. A stopped member
 * meets the condition too.
 */
export const SYNCED = { members: 0, ready: 'synced' } as const

/** The pending calls of `waitFor` and `ready`, and the lock requests of a member that is still syncing. */
export class Waiters {
  readonly #host: WaitHost
  readonly #waiters = new Set<PromiseWithResolvers<void> & { readonly goal: Goal }>()
  #pollTimer: NodeJS.Timeout | undefined
  /**
   * Set when this member begins to leave: the cluster size and readiness at that time. Later waits are judged
   * by these values, and reject with `why` if they are not met.
   */
  #stateAtLeave: { size: number; ready: boolean; synced: boolean; why: Error } | undefined

  constructor(host: WaitHost) {
    this.#host = host
  }

  /**
   * Resolves once the goal is reached. Rejects with `ERR_HEARSAY_TIMEOUT`, an `AbortError`, or the error
   * passed to {@link Waiters.end}.
   */
  async until(goal: Goal): Promise<void> {
    if (this.reached(goal)) return
    if (this.#stateAtLeave !== undefined) throw this.#stateAtLeave.why
    const waiter = { goal, ...Promise.withResolvers<void>() }
    const timer = after(goal.timeoutMs, () => {
      // The goal may have been reached since the last poll.
      if (this.reached(goal)) waiter.resolve()
      else waiter.reject(new HearsayError('ERR_HEARSAY_TIMEOUT', this.#describeTimeout(goal)))
    })
    if (this.#waiters.size === 0) this.#pollTimer = setInterval(() => this.check(), POLL_INTERVAL_MS).unref()
    this.#waiters.add(waiter)
    try {
      await untilAborted(waiter.promise, goal.signal)
    } finally {
      timer.cancel()
      this.#waiters.delete(waiter)
      if (this.#waiters.size === 0) clearInterval(this.#pollTimer)
    }
  }

  /** Resolves the waiting calls whose condition is met. Called after each batch of events. */
  check(): void {
    for (const { goal, resolve } of this.#waiters) if (this.reached(goal)) resolve()
  }

  /** Rejects all waiting calls with the error `why`. */
  end(why: Error): void {
    for (const { reject } of this.#waiters) reject(why)
  }

  /**
   * Called before this member leaves. Waiting calls resolve if their condition is already met, and reject
   * with `why` otherwise. Later calls are judged by the cluster size and readiness of this moment.
   */
  leave(why: Error): void {
    this.#stateAtLeave = {
      size: this.#host.size(),
      ready: this.#host.ready(),
      synced: this.#host.synced(),
      why,
    }
    this.check()
    this.end(why)
  }

  /** Whether the goal is currently met. */
  reached({ members, ready }: Pick<Goal, 'members' | 'ready'>): boolean {
    if (ready === 'synced') return this.#host.synced()
    const last = this.#stateAtLeave
    if ((last?.size ?? this.#host.size()) < members) return false
    if (!ready) return true
    // A member that became ready alone, such as a restarted only seed, lacks the state of the peers that find it.
    return (last?.ready ?? this.#host.ready()) && (members <= 1 || (last?.synced ?? this.#host.synced()))
  }

  #describeTimeout({ members, ready, timeoutMs }: Goal): string {
    const size = this.#host.size()
    if (size < members) return `waited ${timeoutMs} ms for ${members} members, there are ${size}`
    const why = this.#host.isAlone()
      ? 'no seed has accepted this member yet'
      : 'the initial state transfer has not finished'
    const causes = [why, ...this.#host.problems()].join('; ')
    // A lock call passes only the remainder of its timeout, which would mislead in the message.
    if (ready === 'synced')
      return this.#host.describeCatchUp() ?? (this.#host.isAlone() ? `${causes}; ${RECOVERY_ADVICE}` : causes)
    const catchUp = this.#host.ready() ? this.#host.describeCatchUp() : null
    return `waited ${timeoutMs} ms to be ready: ${catchUp ?? causes}`
  }
}
