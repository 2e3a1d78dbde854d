// Runs all checkers on a history.
import type { History } from '../history.js'
import { Assumptions } from './assumptions.js'
import { checkCache } from './cache.js'
import { checkCounters } from './counters.js'
import { checkErrors } from './errors.js'
import { checkLiveness } from './liveness.js'
import { checkLocks } from './locks.js'
import { checkMessages } from './messages.js'
import { checkState } from './state.js'
import { checkUpdates } from './updates.js'
import type { Verdict } from './verdict.js'

export function check(history: History, verdict: Verdict): void {
  const assumptions = new Assumptions(history)
  for (const checker of [
    checkState,
    checkUpdates,
    checkLocks,
    checkCounters,
    checkMessages,
    checkCache,
    checkErrors,
    checkLiveness,
  ])
    checker(history, assumptions, verdict)
}
