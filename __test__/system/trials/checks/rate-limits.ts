// Checks rate limits. `hit` has `key`, the count `n` that it returned, and as `from` the member ID of the key's
// owner on the caller's ring. No window closes during a run.
import { type Call, callsOf, groupBy, type History, overlap, type Run, type Span } from '../history.js'
import { HARMLESS, isAmong, LIMITS } from '../plan.js'
import { roundTripBetween } from '../topology.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import { Contacts } from './contacts.js'
import type { Verdict } from './verdict.js'

const RATE_LIMITS = 'Rate limits'
/** A hit waits this long for its key's owner on a LAN, and a new owner for the former one. */
const [TIMEOUT_MS, FORMER_OWNER_MS] = [250, 100]
/** Half of the round trips that docs/regions.md adds to that timeout, because members only estimate them. */
const TIMEOUT_TRIPS = 6
/** Faults that neither stop nor delay a key's owner. */
const GENTLE = [...HARMLESS, ...LIMITS, 'disk', 'quota', 'flood', 'rolling', 'reconfigure']

interface Hit extends Call {
  /** Why the owner may not have received it, according to the schedule. */
  whyApart: string | undefined
  /** Whether it may have timed out, for a reason in the schedule. */
  isLate: boolean
}

function hitsOf(history: History, assumptions: Assumptions): Hit[] {
  const contacts = new Contacts(history, assumptions)
  return callsOf(history, 'hit').map((hit) => {
    const caller = history.runs.find(({ id }) => id === hit.run) as Run
    const owner = history.runs.find(({ memberId }) => memberId === hit.from)
    const tripMs = roundTripBetween(history.topology, caller.slot, owner?.slot ?? caller.slot)
    const recent = { start: hit.start - assumptions.contactMs, end: hit.end }
    const whyApart =
      owner === undefined || owner.stoppedAt < hit.end
        ? 'the owner had exited'
        : (contacts.whyApart(caller, owner, recent) ?? excuseFor(assumptions.starved, recent))
    const isLate =
      hit.end - hit.start >= TIMEOUT_MS + TIMEOUT_TRIPS * tripMs &&
      (assumptions.isDisturbed(hit) || assumptions.isBusy(hit, TIMEOUT_MS / 2))
    return { ...hit, whyApart, isLate }
  })
}

/** Why the caller may have counted a hit locally. */
function whyLocal(hit: Hit, late: Hit[], assumptions: Assumptions): string | undefined {
  // After a timeout, a server skips the owner for a while. All servers skip an owner that reports a block.
  const recent = { start: hit.start - assumptions.contactMs, end: hit.end }
  const isSkipped = late.some(
    (other) =>
      other.from === hit.from && overlap(other, recent) && (other.run === hit.run || !other.whyApart),
  )
  return hit.whyApart ?? (isSkipped ? 'the owner did not answer in time' : undefined)
}

/**
 * The caller's hits that have timed out since an owner last answered it, and that a handover or another response
 * may have included in its count already.
 */
function repeatedLocally(hit: Hit, local: Map<Hit, string | undefined>, assumptions: Assumptions): number {
  const own = [...local.keys()].filter(({ run, start }) => run === hit.run && start <= hit.end)
  const answeredAt =
    own.findLast((other) => local.get(other) === undefined && other.end < hit.start)?.start ?? 0
  const mayBeIncluded = (late: Hit) =>
    assumptions.stoppedIn(late).some(({ memberId }) => memberId === late.from) ||
    own.some((other) => !other.isLate && overlap(other, late))
  return own.filter((late) => late.isLate && late.end > answeredAt && mayBeIncluded(late)).length
}

/** Whether no fault in this span can have cost a hit, on any server or when the key got a new owner. */
function isLossless(span: Span, isHandedOver: boolean, late: Hit[], assumptions: Assumptions): boolean {
  return (
    assumptions.during(span).every(({ kind }) => isAmong(GENTLE, kind)) &&
    assumptions.stoppedIn(span).every(({ fate }) => fate !== 'killed') &&
    !late.some((hit) => overlap(hit, span)) &&
    !(isHandedOver && assumptions.isBusy(span, FORMER_OWNER_MS)) &&
    excuseFor(assumptions.disconnected, span) === undefined
  )
}

/**
 * All servers share one count for each key. A graceful rolling update preserves it, but a new owner may get the
 * latest hits a moment later. During other faults, the servers that reach one owner still share its count.
 */
export function checkRateLimits(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const all = hitsOf(history, assumptions)
  const late = all
    .filter(({ isLate }) => isLate)
    .map((hit) => ({ ...hit, end: assumptions.recoveredAt(hit.end) }))
  for (const [key, hits] of groupBy(all, ({ key }) => key)) {
    const answered = hits.filter(({ result }) => result === 'ok')
    const local = new Map(answered.map((hit) => [hit, whyLocal(hit, late, assumptions)]))
    for (const hit of answered) {
      const { id, from, n = 0, start, end } = hit
      const span = { start: (hits[0] as Call).start - assumptions.contactMs, end }
      const isHandedOver =
        assumptions.stoppedIn(span).length > 0 ||
        history.runs.some(({ start, readyAt = span.end }) => start <= span.end && readyAt >= span.start)
      const isExact = isLossless(span, isHandedOver, late, assumptions)
      // A server that considers another member the owner replaces its own count with that member's.
      const owner = history.runs.find(({ memberId }) => memberId === from)
      const replacedAt = hits.findLast(
        (other) => other.run === owner?.id && other.from !== from && other.start < end,
      )?.end
      const isShared = (other: Hit) =>
        other.from === from && local.get(other) === undefined && other.start > (replacedAt ?? span.start)
      verdict.admits(
        RATE_LIMITS,
        isExact || isShared(hit) ? undefined : (local.get(hit) ?? 'the servers disagreed on the owner'),
      )
      const shared = isShared(hit) ? answered.filter(isShared) : []
      const countedBy = start - (isHandedOver ? assumptions.contactMs : 0)
      const counted = answered.filter(
        (other) => (isExact && other.end < countedBy) || (shared.includes(other) && other.end < start),
      )
      const begun = hits.filter((other) => other.start <= end)
      const repeated = local.get(hit) === undefined ? 0 : repeatedLocally(hit, local, assumptions)
      const [least, most] = [1 + counted.length, begun.length + repeated]
      if (n < least || n > most)
        verdict.fail(RATE_LIMITS, end, `${id} counted ${n} hits of '${key}' instead of ${least} to ${most}`)
      const twin = (isExact && !isHandedOver ? answered : shared).find(
        (other) => other.n === n && other.end < end,
      )
      if (twin !== undefined)
        verdict.fail(RATE_LIMITS, end, `${twin.id} and ${id} were both hit ${n} of '${key}'`)
    }
  }
}
