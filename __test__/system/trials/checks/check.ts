// Runs all checkers on a history.
import { checkRestores } from './backup.ts'
import { checkCache } from './cache.ts'
import { checkChat } from './chat.ts'
import { checkCounters } from './counters.ts'
import { checkErrors } from './errors.ts'
import type { Facts } from './facts.ts'
import { checkLeases } from './leases.ts'
import { checkLiveness } from './liveness.ts'
import { checkLocks } from './locks.ts'
import { checkMessages } from './messages.ts'
import { checkRateLimits } from './rate-limits.ts'
import { checkRings } from './rings.ts'
import { checkSessions } from './sessions.ts'
import { checkState } from './state.ts'
import { checkUpdates } from './updates.ts'
import type { Verdict } from './verdict.ts'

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
