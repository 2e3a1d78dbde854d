// Checks rate limits. `hit` has `key`, and the count `n` that it returned. No window closes during a run.
import { type Call, callsOf, groupBy, type History, type Span } from '../history.js'
import { HARMLESS, isAmong, LIMITS } from '../plan.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import type { Verdict } from './verdict.js'

const RATE_LIMITS = 'Rate limits'
/** A hit waits this long for its key's owner on a LAN, and a new owner for the former one. */
const [TIMEOUT_MS, FORMER_OWNER_MS] = [250, 100]
/** Faults that neither stop nor delay a key's owner. */
const GENTLE = [...HARMLESS, ...LIMITS, 'disk', 'quota', 'flood', 'rolling', 'reconfigure']

function whyInexact(
  hits: Call[],
  span: Span,
  isHandedOver: boolean,
  assumptions: Assumptions,
): string | undefined {
  if (
    assumptions.during(span).some(({ kind }) => !isAmong(GENTLE, kind)) ||
    assumptions.stoppedIn(span).some(({ fate }) => fate === 'killed')
  )
    return 'an owner may have crashed or been unreachable'
  const isLate = (hit: Call) =>
    hit.end - hit.start >= TIMEOUT_MS &&
    (assumptions.isDisturbed(hit) || assumptions.isBusy(hit, TIMEOUT_MS / 2))
  if (hits.some(isLate) || (isHandedOver && assumptions.isBusy(span, FORMER_OWNER_MS)))
    return 'an owner did not answer in time'
  return excuseFor(assumptions.disconnected, span) ?? assumptions.olderAtDistance(span)
}

/**
 * All servers share one count for each key. A graceful rolling update preserves it, but a new owner may get the
 * latest hits a moment later.
 */
export function checkRateLimits(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const all = callsOf(history, 'hit')
  for (const [key, hits] of groupBy(all, ({ key }) => key)) {
    for (const hit of hits.filter(({ result }) => result === 'ok')) {
      const span = { start: (hits[0] as Call).start - assumptions.contactMs, end: hit.end }
      const isHandedOver =
        assumptions.stoppedIn(span).length > 0 ||
        history.runs.some(({ start, readyAt = span.end }) => start <= span.end && readyAt >= span.start)
      // A timeout also makes the server count the hits of other keys locally for a second.
      const recent = all.filter(({ start, end }) => end >= span.start && start <= span.end)
      if (!verdict.admits(RATE_LIMITS, whyInexact(recent, span, isHandedOver, assumptions))) continue
      const countedBy = hit.start - (isHandedOver ? assumptions.contactMs : 0)
      const least = 1 + hits.filter(({ result, end }) => result === 'ok' && end < countedBy).length
      const most = hits.filter(({ start }) => start <= hit.end).length
      const { id, n = 0, end } = hit
      if (n < least || n > most)
        verdict.fail(RATE_LIMITS, end, `${id} counted ${n} hits of '${key}' instead of ${least} to ${most}`)
      const twin = hits.find((other) => other.n === n && other.end < end)
      if (twin !== undefined && !isHandedOver)
        verdict.fail(RATE_LIMITS, end, `${twin.id} and ${id} were both hit ${n} of '${key}'`)
    }
  }
}
