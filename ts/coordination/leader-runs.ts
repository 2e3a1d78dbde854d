import type { Finding } from '../addon/reader.ts'
import { show } from '../common/check.ts'
import { performance, sleep } from '../common/timers.ts'

/** A function is reported if it still runs this long after its signal was aborted. */
export const STUCK_AFTER_ABORT_MS = 30_000
/** Maximum tasks that a health problem names. */
const LISTED_TASKS_MAX = 5
/** How often a shutdown checks whether the leaders have finished. */
const POLL_INTERVAL_MS = 10

/** One call of an application's function by `lead` or `leadEach`. */
export interface LeaderRun {
  /** The name of the task, after that of its namespace. */
  readonly task: string
  /** When its signal was aborted, by `performance.now()`. */
  abortedAt?: number
  /** Whether a shutdown should keep granting locks, so that the function can save its progress. */
  needsLocks(): boolean
}

/** The functions of `lead` and `leadEach` that have not settled on one member. */
export class LeaderRuns {
  readonly #runs = new Set<LeaderRun>()

  /** Calls `work`, and tracks `run` until it has settled. */
  async track(run: LeaderRun, work: () => unknown): Promise<void> {
    this.#runs.add(run)
    try {
      await work()
    } finally {
      this.#runs.delete(run)
    }
  }

  /** Waits while any function needs locks, and at most until `deadline`, a time of `performance.now()`. */
  async untilFinished(deadline: number): Promise<void> {
    while (performance.now() < deadline && [...this.#runs].some((run) => run.needsLocks()))
      await sleep(POLL_INTERVAL_MS)
  }

  /** Finds the functions that ignore their signal. */
  readonly probe = (): Pick<Finding, 'code' | 'detail' | 'facts'> | undefined => {
    const limit = performance.now() - STUCK_AFTER_ABORT_MS
    const stuck = [...this.#runs].filter(({ abortedAt }) => abortedAt !== undefined && abortedAt <= limit)
    if (stuck.length === 0) return undefined
    const tasks = stuck.slice(0, LISTED_TASKS_MAX).map(({ task }) => show(task))
    const more = stuck.length > tasks.length ? ` and ${stuck.length - tasks.length} more` : ''
    const detail = `the function of ${tasks.join(', ')}${more} still runs ${STUCK_AFTER_ABORT_MS / 1_000} s after its signal was aborted`
    return { code: 'work-stuck', detail, facts: { functions: stuck.length } }
  }
}
