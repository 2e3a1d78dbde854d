// Checks locks, leaders and claims.
//
// - `held` has `key` and `token`: the member held that lock at `start`. A leader that lacks the tags of its
//   filter adds `untaggedMs`.
// - `lock` has `key`, and once granted `token`, and the times at which its function `began` and was `done`.
// - `claim` has `key`, and `found` if it returned false. `report` is a claim with default options, or
//   with `minMembers: 1` in a cluster without locks.
import { replicatedMs } from '../features.ts'
import { type Call, callsOf, groupBy, type Run, successesOf } from '../history.ts'
import { LIMITS } from '../plan.ts'
import { ISOLATING, POWER_OFFS } from './core.ts'
import type { Facts } from './facts.ts'
import type { Loss } from './losses.ts'
import { touches } from './timeline.ts'
import type { Status, Verdict } from './verdict.ts'

const EXCLUSION = 'lock: mutual exclusion'
const TOKEN = 'lock: fencing token'
/** A leader that loses a tag of its filter steps down within this time. */
const STEP_DOWN_MS = 1_000
/** Claims survive a restart from disk if all members start within this time. */
const TOGETHER_MS = 5_000

type Use = Call & { token: number }
type Grant = Use & { began: number }

/**
 * A lock has one holder at a time, and each has a higher token than the one before. `firsts` has each
 * holder's first record.
 */
function checkHolders(key: string, uses: Use[], firsts: Set<string>, verdict: Verdict): void {
  for (const [n, { id, run, token, start, end, untaggedMs }] of uses.entries()) {
    const before = uses[n - 1]
    if (before !== undefined && token < before.token)
      verdict.fail(
        EXCLUSION,
        end,
        `${run} held '${key}' with token ${token} after ${before.run} with ${before.token}`,
      )
    if (before?.token === token && before.run !== run)
      verdict.fail(EXCLUSION, end, `${run} and ${before.run} both held '${key}' with token ${token}`)
    if (untaggedMs === undefined) continue
    if (firsts.has(id)) verdict.fail('lead', start, `${run} began to lead '${key}' without the tags`)
    else if (untaggedMs > STEP_DOWN_MS && uses[n + 1]?.token !== token)
      verdict.fail('lead', start, `${run} led '${key}' for ${untaggedMs} ms without the tags`)
  }
}

/**
 * A call that begins after a grant gets a higher token. A call resolves only if no other got the lock before
 * its function returned.
 */
function checkGrants(key: string, grants: Grant[], uses: Use[], verdict: Verdict): void {
  for (const call of grants) {
    const earlier = grants.find(({ began, token }) => began < call.start && token >= call.token)
    if (earlier !== undefined)
      verdict.fail(
        TOKEN,
        call.began,
        `${call.id} got '${key}' with token ${call.token} after ${earlier.token}`,
      )
    if (call.result !== 'ok') continue
    const isWithin = (at: number) => at >= call.began && at < (call.done ?? call.end)
    const rival =
      grants.find(({ began, token }) => token > call.token && isWithin(began)) ??
      uses.find(({ start, token }) => token > call.token && isWithin(start))
    if (rival !== undefined)
      verdict.fail(
        EXCLUSION,
        call.end,
        `${call.id} resolved, but ${rival.run} got '${key}' before its function returned`,
      )
  }
}

/**
 * With `minMembers` above half of all members, a key is granted once, unless the members that recorded the
 * claim have exited.
 */
function checkClaims({ history, timeline, core }: Facts, verdict: Verdict): void {
  for (const [key, calls] of groupBy(callsOf(history, 'claim'), ({ key }) => key)) {
    const span = {
      start: Math.min(...calls.map(({ start }) => start)),
      end: Math.max(...calls.map(({ end }) => end)),
    }
    const isImpaired = touches([...core.splits, ...timeline.frozen], span) || timeline.hasFault(span, LIMITS)
    const isForgotten = timeline.stoppedIn(span).length > (isImpaired ? 0 : 1)
    if (!verdict.admits('claim', isForgotten ? 'cancelled' : 'checked')) continue
    const winners = calls.filter(({ result, found }) => result === 'ok' && !found)
    if (winners.length > 1)
      verdict.fail('claim', span.end, `'${key}' was granted to ${winners.map(({ id }) => id).join(' and ')}`)
  }
}

/** The status of the check that a later caller knows the winner of a claim with default options. */
function reportStatus(winner: Call, call: Call, { history, timeline, core, losses }: Facts): Status {
  const { runs, topology } = history
  const early = { start: winner.start, end: winner.end + replicatedMs(topology) }
  const witnessed = core.statusOf(early, [timeline.runOf(winner), timeline.runOf(call)], timeline.frozen)
  if (witnessed === 'checked') return witnessed
  const span = { start: winner.start, end: Math.max(winner.end, call.end) }
  // A restarted member waits for its former peers only for a bounded time.
  const isSaved = ({ end, keepsFlushed }: Loss) => {
    const starts = runs.filter(({ start }) => start > end && start < span.end)
    const last = starts[topology.hosts.length - 1]
    return keepsFlushed && last !== undefined && last.start - (starts[0] as Run).start < TOGETHER_MS
  }
  const lost = [...losses.secondGroups, ...losses.lostValues.filter((loss) => !isSaved(loss))]
  if (timeline.stoppedIn(early).length > 1 || touches(lost, span)) return 'cancelled'
  // Running members call restarted seeds, but a single seed does not wait for that.
  const isSplit = topology.seeds === 1 ? touches(core.splits, span) : span.start <= history.calm.start
  // The claims of release 0.1 need no quorum.
  const needsQuorum = topology.locks && ![winner, call].some((one) => timeline.runOf(one).isOlder)
  // The quorum keeps the sides of a partition from both winning, unless members that know the claim exit too.
  const isolating = needsQuorum && timeline.stoppedIn(span).length === 0 ? [] : ISOLATING
  if (isSplit || timeline.hasFault(span, [...isolating, ...POWER_OFFS, ...LIMITS])) return 'postponed'
  return touches(timeline.frozen, span) ? 'starved' : 'checked'
}

/** With default options, a key is granted once, also across partitions and restarts. */
function checkReports(facts: Facts, verdict: Verdict): void {
  const answered = successesOf(facts.history, 'report')
  for (const [key, calls] of groupBy(answered, ({ key }) => key)) {
    let winner = calls.find(({ found }) => !found)
    for (const call of calls) {
      if (winner === undefined || call === winner || call.start < winner.start) continue
      const status = reportStatus(winner, call, facts)
      verdict.admits('claim', status)
      if (!call.found && facts.losses.isDue(winner, call, status))
        verdict.fail('claim', call.end, `'${key}' was granted to ${winner.id} and ${call.id}`)
      if (!call.found) winner = call
    }
  }
}

export function checkLocks(facts: Facts, verdict: Verdict): void {
  const { history, losses } = facts
  const admitted = (op: string, guarantee: string) =>
    groupBy(
      callsOf(history, op).filter(
        (call): call is Grant =>
          call.token !== undefined &&
          verdict.admits(guarantee, touches(losses.secondGroups, call) ? 'cancelled' : 'checked'),
      ),
      ({ key }) => key as string,
    )
  const uses = admitted('held', EXCLUSION)
  const holders = groupBy(callsOf(history, 'held'), ({ key, token }) => `${key} ${token}`)
  const firsts = new Set([...holders.values()].map(([first]) => (first as Call).id))
  for (const [key, all] of uses) checkHolders(key, all, firsts, verdict)
  for (const [key, grants] of admitted('lock', TOKEN)) checkGrants(key, grants, uses.get(key) ?? [], verdict)
  checkClaims(facts, verdict)
  checkReports(facts, verdict)
}
