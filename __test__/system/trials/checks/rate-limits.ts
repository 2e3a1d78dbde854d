// Checks rate limits. `hit` has `key`, the count `n` that it returned, and as `from` the member ID of the key's
// owner on the caller's ring. No window closes during a run.
import { type Call, callsOf, groupBy, overlap, type Span } from '../history.ts'
import { RESTARTS } from '../plan.ts'
import { roundTripBetween } from '../topology.ts'
import type { Facts } from './facts.ts'
import { type Timeline, touches } from './timeline.ts'
import type { Status, Verdict } from './verdict.ts'

const RATE_LIMITS = 'Rate limits'
/** A hit waits this long for its key's owner on a LAN, and a new owner for the former one. */
const [TIMEOUT_MS, FORMER_OWNER_MS] = [250, 100]
/** Half of the round trips that docs/production/regions.md adds to that timeout, because members only estimate them. */
const TIMEOUT_TRIPS = 6

interface Hit extends Call {
  /** Whether the owner must have received it. */
  status: Status
  /** Whether it has timed out, outside the core or on a busy machine. */
  isLate: boolean
}

function hitsOf({ history, timeline, core, replicas }: Facts): Hit[] {
  return callsOf(history, 'hit').map((hit) => {
    const caller = timeline.runOf(hit)
    const owner = history.runs.find(({ memberId }) => memberId === hit.from)
    if (owner === undefined) return { ...hit, status: 'postponed', isLate: true }
    const recent = { start: hit.start - timeline.contactMs, end: hit.end }
    const isLate =
      hit.end - hit.start >=
        TIMEOUT_MS + TIMEOUT_TRIPS * roundTripBetween(history.topology, caller.slot, owner.slot) &&
      (!replicas.has(recent, caller, owner) || timeline.isBusy(hit, TIMEOUT_MS / 2))
    return { ...hit, status: core.statusOf(recent, [caller, owner], timeline.frozen), isLate }
  })
}

/** The status of the check that the owner, and not the caller, has counted a hit. */
function sharedStatus(hit: Hit, late: Hit[], { contactMs }: Timeline): Status {
  // After a timeout, a server skips the owner for a while. All servers skip an owner that reports a block.
  const recent = { start: hit.start - contactMs, end: hit.end }
  const isSkipped = late.some(
    (other) =>
      other.from === hit.from &&
      overlap(other, recent) &&
      (other.run === hit.run || other.status === 'checked'),
  )
  return hit.status === 'checked' && isSkipped ? 'starved' : hit.status
}

/**
 * The caller's hits that have timed out since an owner last answered it, and that a handover or another response
 * may have included in its count already.
 */
function repeatedLocally(hit: Hit, statuses: Map<Hit, Status>, timeline: Timeline): number {
  const own = [...statuses.keys()].filter(({ run, start }) => run === hit.run && start <= hit.end)
  const answeredAt =
    own.findLast((other) => statuses.get(other) === 'checked' && other.end < hit.start)?.start ?? 0
  const mayBeIncluded = (late: Hit) =>
    timeline.stoppedIn(late).some(({ memberId }) => memberId === late.from) ||
    own.some((other) => !other.isLate && overlap(other, late))
  return own.filter((late) => late.isLate && late.end > answeredAt && mayBeIncluded(late)).length
}

/** Whether no fault in this span can have cost a hit, on any server or when the key got a new owner. */
function isLossless(span: Span, isHandedOver: boolean, late: Hit[], { timeline, core }: Facts): boolean {
  return (
    timeline.during(span, ['block', ...RESTARTS.filter((kind) => kind !== 'rolling')]).length === 0 &&
    timeline.stoppedIn(span).every(({ fate }) => fate !== 'killed') &&
    !touches([...late, ...core.splits, ...timeline.frozen], span) &&
    !(isHandedOver && timeline.isBusy(span, FORMER_OWNER_MS))
  )
}

/**
 * All servers share one count for each key. A graceful rolling update preserves it, but a new owner may get the
 * latest hits a moment later. During other faults, the servers that reach one owner still share its count.
 */
export function checkRateLimits(facts: Facts, verdict: Verdict): void {
  const { history, timeline } = facts
  const all = hitsOf(facts)
  const late = all
    .filter(({ isLate }) => isLate)
    .map((hit) => ({ ...hit, end: timeline.caughtUpAt(hit.end) }))
  for (const [key, hits] of groupBy(all, ({ key }) => key)) {
    const answered = hits.filter(({ result }) => result === 'ok')
    const statuses = new Map(answered.map((hit) => [hit, sharedStatus(hit, late, timeline)]))
    for (const hit of answered) {
      const { id, from, n = 0, start, end } = hit
      const span = { start: (hits[0] as Call).start - timeline.contactMs, end }
      const isHandedOver = !facts.core.isWhole(span)
      const isExact = isLossless(span, isHandedOver, late, facts)
      // A server that considers another member the owner replaces its own count with that member's.
      const owner = history.runs.find(({ memberId }) => memberId === from)
      const replacedAt = hits.findLast(
        (other) => other.run === owner?.id && other.from !== from && other.start < end,
      )?.end
      const isShared = (other: Hit) =>
        other.from === from && statuses.get(other) === 'checked' && other.start > (replacedAt ?? span.start)
      const missed = statuses.get(hit) === 'starved' ? 'starved' : 'postponed'
      verdict.admits(RATE_LIMITS, isExact || isShared(hit) ? 'checked' : missed)
      const shared = isShared(hit) ? answered.filter(isShared) : []
      const countedBy = start - (isHandedOver ? timeline.contactMs : 0)
      const counted = answered.filter(
        (other) => (isExact && other.end < countedBy) || (shared.includes(other) && other.end < start),
      )
      const begun = hits.filter((other) => other.start <= end)
      const repeated = statuses.get(hit) === 'checked' ? 0 : repeatedLocally(hit, statuses, timeline)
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
