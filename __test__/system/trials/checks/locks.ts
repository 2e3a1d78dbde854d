// Checks locks, leaders and claims.
//
// - `held` has `key` and `token`: the member held that lock at `start`. A leader that lacks the tags of its
//   filter adds `untaggedMs`.
// - `lock` has `key`, and once granted `token`, and the times at which its function `began` and was `done`.
// - `claim` has `key`, and `found` if it returned false. `report` is a claim without `minMembers`.
import { type Call, callsOf, groupBy, type History, type Run, type Span } from '../history.js'
import { HARMLESS, isAmong, LIMITS } from '../plan.js'
import { type Assumptions, type Excuse, excuseFor, NO_SEED } from './assumptions.js'
import { Contacts } from './contacts.js'
import { replicatedMs } from './counters.js'
import type { Verdict } from './verdict.js'

const EXCLUSION = 'lock: mutual exclusion'
const TOKEN = 'lock: fencing token'
const KEPT = 'lock: a holder keeps its lease'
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

/** A member keeps its locks while others leave one at a time, also if the coordinator leaves. */
function checkKept(history: History, assumptions: Assumptions, verdict: Verdict): void {
  for (const call of callsOf(history, 'lock')) {
    const span = assumptions.withEpisodes(call)
    const isGentle =
      assumptions
        .during(span)
        .every(({ kind }) => isAmong([...HARMLESS, 'rolling', 'quota', 'disk'], kind)) &&
      assumptions.stoppedIn(span).every(({ fate }) => fate === 'left') &&
      !assumptions.stoppedIn(call).some(({ id }) => id === call.run)
    const excuse = isGentle ? excuseFor(assumptions.slow, call) : 'a fault can end a lease'
    if (verdict.admits(KEPT, excuse) && call.result === 'ERR_HEARSAY_LOCK_LOST')
      verdict.fail(KEPT, call.end, `${call.id} lost '${call.key}', although no member failed`)
  }
}

/**
 * With `minMembers` above half of all members, a key is granted once, unless the members that recorded the
 * claim have exited.
 */
function checkClaims(history: History, assumptions: Assumptions, verdict: Verdict): void {
  for (const [key, calls] of groupBy(callsOf(history, 'claim'), ({ key }) => key)) {
    const span = {
      start: Math.min(...calls.map(({ start }) => start)),
      end: Math.max(...calls.map(({ end }) => end)),
    }
    const exits = assumptions.stoppedIn(span).length
    const isImpaired = excuseFor(assumptions.unsettled, span) !== undefined
    const isForgotten =
      exits > 1 || (exits === 1 && (isImpaired || assumptions.during(span, LIMITS).length > 0))
    if (!verdict.admits('claim', isForgotten ? 'members that recorded it exited' : undefined)) continue
    const winners = calls.filter(({ result, found }) => result === 'ok' && !found)
    if (winners.length > 1)
      verdict.fail('claim', span.end, `'${key}' was granted to ${winners.map(({ id }) => id).join(' and ')}`)
  }
}

/** Why the winner of a claim with default options may be unknown to a later caller. */
function whyForgotten(span: Span, history: History, assumptions: Assumptions): string | undefined {
  const early = { start: span.start, end: span.start + replicatedMs(history) }
  if (assumptions.stoppedIn(early).length > 1) return 'members that recorded it exited'
  // A restarted member waits for its former peers only for a bounded time.
  const isSaved = (excuse: Excuse) => {
    const starts = history.runs
      .filter(({ start }) => start > excuse.end && start < span.end)
      .slice(0, history.topology.hosts.length)
    const isPrompt =
      starts.length === history.topology.hosts.length &&
      starts.every(({ start }) => start - (starts[0] as Run).start < TOGETHER_MS)
    return excuse.keepsFlushed && isPrompt
  }
  // Running members call restarted seeds, but a single seed does not wait for that.
  const splits = assumptions.unsettled.filter(
    ({ reason }) => reason !== NO_SEED || history.topology.seeds === 1,
  )
  return excuseFor(
    [...splits, ...assumptions.secondGroups, ...assumptions.lostValues.filter((excuse) => !isSaved(excuse))],
    span,
  )
}

/** Whether the caller's process ran beside the winner's, and reached it until the claim had replicated. */
function hasWitnessed(
  call: Call,
  winner: Call,
  history: History,
  assumptions: Assumptions,
  contacts: Contacts,
): boolean {
  const [caller, owner] = [call, winner].map(({ run }) => history.runs.find(({ id }) => id === run)) as [
    Run,
    Run,
  ]
  const span = { start: winner.start, end: winner.end + replicatedMs(history) }
  return (
    owner.stoppedAt > span.end &&
    (contacts.whyApart(caller, owner, span) ?? excuseFor(assumptions.starved, span)) === undefined
  )
}

/** With default options, a key is granted once among members that reach each other, also across restarts. */
function checkReports(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const contacts = new Contacts(history, assumptions)
  const answered = callsOf(history, 'report').filter(({ result }) => result === 'ok')
  for (const [key, calls] of groupBy(answered, ({ key }) => key)) {
    let winner = calls.find(({ found }) => !found)
    for (const call of calls) {
      if (winner === undefined || call === winner || call.start < winner.start) continue
      const span = { start: winner.start, end: Math.max(winner.end, call.end) }
      const excuse = hasWitnessed(call, winner, history, assumptions, contacts)
        ? undefined
        : whyForgotten(span, history, assumptions)
      if (verdict.admits('claim', excuse) && !call.found)
        verdict.fail('claim', span.end, `'${key}' was granted to ${winner.id} and ${call.id}`)
      if (!call.found) winner = call
    }
  }
}

export function checkLocks(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const admitted = (op: string, guarantee: string) =>
    groupBy(
      callsOf(history, op).filter(
        (call): call is Grant =>
          call.token !== undefined && verdict.admits(guarantee, excuseFor(assumptions.secondGroups, call)),
      ),
      ({ key }) => key as string,
    )
  const uses = admitted('held', EXCLUSION)
  const holders = groupBy(callsOf(history, 'held'), ({ key, token }) => `${key} ${token}`)
  const firsts = new Set([...holders.values()].map(([first]) => (first as Call).id))
  for (const [key, all] of uses) checkHolders(key, all, firsts, verdict)
  for (const [key, grants] of admitted('lock', TOKEN)) checkGrants(key, grants, uses.get(key) ?? [], verdict)
  checkKept(history, assumptions, verdict)
  checkClaims(history, assumptions, verdict)
  checkReports(history, assumptions, verdict)
}
