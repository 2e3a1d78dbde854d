// Runs all checkers on a history.
import type { History } from '../history.js'
import { Assumptions } from './assumptions.js'
import { checkRestores } from './backup.js'
import { checkCache } from './cache.js'
import { checkChat } from './chat.js'
import { checkCounters } from './counters.js'
import { checkErrors } from './errors.js'
import { checkLiveness } from './liveness.js'
import { checkLocks } from './locks.js'
import { checkMessages } from './messages.js'
import { checkRateLimits } from './rate-limits.js'
import { checkRings } from './rings.js'
import { checkSessions } from './sessions.js'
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
    checkRings,
    checkSessions,
    checkRateLimits,
    checkChat,
    checkRestores,
    checkErrors,
    checkLiveness,
  ])
    checker(history, assumptions, verdict)
}
