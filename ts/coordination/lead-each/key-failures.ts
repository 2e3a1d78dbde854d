import { messageOf } from '../../common/errors.ts'
import { performance } from '../../common/timers.ts'

/** A job logs one failure in this time. When a database is down, all its keys fail alike. */
const LOG_INTERVAL_MS = 1_000

/** Where the failures of a job's keys go. */
export interface FailureHost {
  /** Counts a failure for `metrics()` and `health()`. */
  countFailure(task: string, error: unknown): void
  warn(fields: object, message: string): void
}

/** Returns the function that reports a failed task of the job `name`. All its keys count as the task `name/*`. */
export function keyFailureReporter(host: FailureHost, name: string): (task: string, error: unknown) => void {
  let loggedAt = Number.NEGATIVE_INFINITY
  let skipped = 0
  return (task, error) => {
    host.countFailure(`${name}/*`, new Error(`${task}: ${messageOf(error)}`))
    if (performance.now() - loggedAt < LOG_INTERVAL_MS) {
      skipped++
      return
    }
    host.warn({ task, error, ...(skipped > 0 ? { skipped } : {}) }, 'a leader failed')
    loggedAt = performance.now()
    skipped = 0
  }
}
