// Runs all checkers on a history.
import { checkRestores } from './backup.js'
import { checkCache } from './cache.js'
import { checkChat } from './chat.js'
import { checkCounters } from './counters.js'
import { checkErrors } from './errors.js'
import type { Facts } from './facts.js'
import { checkLeases } from './leases.js'
import { checkLiveness } from './liveness.js'
import { checkLocks } from './locks.js'
import { checkMessages } from './messages.js'
import { checkRateLimits } from './rate-limits.js'
import { checkRings } from './rings.js'
import { checkSessions } from './sessions.js'
import { checkState } from './state.js'
import { checkUpdates } from './updates.js'
import type { Verdict } from './verdict.js'

export function check(facts: Facts, verdict: Verdict): void {
  for (const checker of [
    checkState,
    checkUpdates,
    checkLocks,
    checkLeases,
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
    checker(facts, verdict)
}
