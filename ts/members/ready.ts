import { type Deferred, deferred, HearsayError, untilAborted } from '../common/errors.js'
import { after, clearInterval, setInterval } from '../common/timers.js'

/** How often waits check their condition. Events cover most changes, but none reports that a member is ready again. */
const POLL_INTERVAL_MS = 250

/** What {@link Waiters} need of their cluster. */
export interface WaitHost {
  /** How many members are alive or suspect, this one included; 0 if this one does not run. */
  size(): number
  /** Whether this member is in the cluster and has its whole state. */
  ready(): boolean
  /** Whether this member has what earlier holders of locks have spread, as far as its clock and its store let it take that. */
  synced(): boolean
  /** What is known to hinder this member, as sentences. */
  hindrances(): readonly string[]
}

/** What a call of `waitFor` or `ready` waits for. */
export interface Goal {
  /** How many members must be alive or suspect, this one included. */
  members: number
  /** Whether this member must also be in the cluster and have its whole state; `synced`: or all that there is for it. */
  ready: boolean | 'synced'
  timeoutMs: number
  signal: AbortSignal | undefined
}

/** What a member needs before it gets a lock. Reached also by one that does not run. */
export const SYNCED = { members: 0, ready: 'synced' } as const

/** The calls of `waitFor` and `ready` that wait, and locks of a member that joins. */
export class Waiters {
  readonly #host: WaitHost
  readonly #waiters = new Set<Deferred<void> & { readonly goal: Goal }>()
  #checks: NodeJS.Timeout | undefined
  /** What this member had reached when it began to leave, and why it reaches no more. */
  #last: { size: number; ready: boolean; why: Error } | undefined

  constructor(host: WaitHost) {
    this.#host = host
  }

  /** Resolves once the goal is reached. Rejects with `ERR_HEARSAY_TIMEOUT`, an `AbortError`, or what {@link Waiters.end} is given. */
  async until(goal: Goal): Promise<void> {
    if (this.reached(goal)) return
    if (this.#last !== undefined) throw this.#last.why
    const waiter = { goal, ...deferred<void>() }
    const timer = after(goal.timeoutMs, () => {
      waiter.reject(new HearsayError('ERR_HEARSAY_TIMEOUT', this.#missing(goal)))
    })
    if (this.#waiters.size === 0) this.#checks = setInterval(() => this.check(), POLL_INTERVAL_MS).unref()
    this.#waiters.add(waiter)
    try {
      await untilAborted(waiter.promise, goal.signal)
    } finally {
      timer.cancel()
      this.#waiters.delete(waiter)
      if (this.#waiters.size === 0) clearInterval(this.#checks)
    }
  }

  /** Resolves the waits whose goal is reached; called after each batch of events. */
  check(): void {
    for (const { goal, resolve } of this.#waiters) if (this.reached(goal)) resolve()
  }

  /** Rejects all waits with `why`. */
  end(why: Error): void {
    for (const { reject } of this.#waiters) reject(why)
  }

  /** Must come before this member leaves. From now on nothing waits: a goal is reached if it is so now, and otherwise rejects with `why`. */
  leave(why: Error): void {
    this.#last = { size: this.#host.size(), ready: this.#host.ready(), why }
    this.check()
    this.end(why)
  }

  /** Whether the goal is reached now. */
  reached({ members, ready }: Pick<Goal, 'members' | 'ready'>): boolean {
    if (ready === 'synced') return this.#host.synced()
    const last = this.#last
    return (last?.size ?? this.#host.size()) >= members && (!ready || (last?.ready ?? this.#host.ready()))
  }

  #missing({ members, timeoutMs }: Goal): string {
    const size = this.#host.size()
    if (size < members) return `waited ${timeoutMs} ms for ${members} members, there are ${size}`
    const why =
      size === 1 ? 'no seed has accepted this member yet' : 'the initial state transfer has not finished'
    return [`waited ${timeoutMs} ms to be ready: ${why}`, ...this.#host.hindrances()].join('; ')
  }
}
