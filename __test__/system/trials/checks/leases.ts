// Checks that a holder in the core keeps its lock, and a leader its task, from one lease period to the next.
//
// A `lock` of a key with the prefix `KEPT` and a `leading` last from `began` until the process stops. If either
// has a result before then, the lease was lost.
import { runningMs } from '../delays.ts'
import { KEPT, leaseMs } from '../features.ts'
import { type Call, callsOf, restedAt, type Span } from '../history.ts'
import { SILENCING } from './core.ts'
import type { Facts } from './facts.ts'
import { touches } from './timeline.ts'
import type { Status, Verdict } from './verdict.ts'

export const RENEWAL = 'lock: lease renewal'
export const STABILITY = 'lead: stable leader'
/** The suffix of the tally of checks in the core while a fault hits another member. */
export const BESIDE_FAULT = ', beside a fault'
/** The suffix of the tally of checks at the end of a run, when only renewals extend a lease. */
const AT_REST = ', at rest'
/** The coordinator renews its own lease with about this much time to spare. */
const SPARE_MS = 1_000

/** The status of the check that a call still has its lease at this time. It depends on the lease period before. */
export function leaseStatus(call: Call, end: number, { history, timeline, core, losses }: Facts): Status {
  const period = { start: Math.max(call.start, end - leaseMs(history.topology)), end }
  if (touches(losses.secondGroups, period)) return 'cancelled'
  if (touches(core.withoutQuorum, period)) return 'postponed'
  const waitedMs = end - period.start - runningMs(history.delays, period)
  return core.statusOf(period, [timeline.runOf(call)], waitedMs >= SPARE_MS ? [period] : timeline.frozen)
}

export function checkLeases(facts: Facts, verdict: Verdict): void {
  const { history, timeline } = facts
  const periodMs = leaseMs(history.topology)
  const isBesideFault = (span: Span) =>
    timeline.during(span, SILENCING).length + timeline.stoppedIn(span).length > 0
  for (const call of callsOf(history, 'lock', 'leading')) {
    const { op, id, key = '', began, result } = call
    if (began === undefined || (op === 'lock' && !key.startsWith(KEPT))) continue
    const [guarantee, holder] = [op === 'lock' ? RENEWAL : STABILITY, timeline.runOf(call)]
    const isLost = result !== undefined && call.end < holder.stoppedAt
    const last = Math.min(call.end, holder.stoppedAt - 1)
    const isDue = (end: number) => {
      const status = leaseStatus(call, end, facts)
      if (isBesideFault({ start: end - periodMs, end })) verdict.admits(guarantee + BESIDE_FAULT, status)
      return verdict.admits(guarantee, status)
    }
    for (let end = began + periodMs; end < last; end += periodMs) isDue(end)
    // A lease that is taken anew at rest proves no renewal.
    if (began < restedAt(history) && restedAt(history) < last)
      verdict.admits(guarantee + AT_REST, leaseStatus(call, last, facts))
    if (isLost && isDue(last))
      verdict.fail(
        guarantee,
        last,
        `${id} lost '${key}' after ${Math.round(last - began)} ms, in a core with a quorum`,
      )
  }
}
