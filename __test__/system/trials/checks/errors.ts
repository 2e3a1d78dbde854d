// Checks that calls fail only for a reason in the schedule, and that no member exits by itself.
import { type Call, callsOf, overlap } from '../history.ts'
import { LIMITS } from '../plan.ts'
import { siblingsOf } from '../topology.ts'
import type { Facts } from './facts.ts'
import { leaseStatus } from './leases.ts'
import { touches } from './timeline.ts'
import type { Status, Verdict } from './verdict.ts'

const ERRORS = 'Errors'
/** What a call that waits for other members can get during any fault. */
const TRANSIENT = ['TIMEOUT', 'NO_QUORUM', 'LOCK_LOST', 'UNKNOWN_MEMBER', 'NO_ANSWER', 'BUSY'].map(
  (code) => `ERR_HEARSAY_${code}`,
)
/** Calls that wait for no other member. */
const LOCAL = ['set', 'delete', 'ephemeral', 'flush', 'add', 'broadcast', 'rotateKeys', 'hit', 'io emit']

/** A Socket.IO server warns if it cannot deliver its response to a request, after at most this time. */
const RESPONSE_MS = 10_000

/** The status of the check that a call which waits for other members succeeds. */
function waitStatus(call: Call, facts: Facts): Status {
  const { history, timeline, core, replicas } = facts
  const { op, result, to, done = call.end } = call
  if (op === 'lock' && result === 'ERR_HEARSAY_LOCK_LOST') return leaseStatus(call, done, facts)
  if (op === 'io fetch') return core.wholeStatus(call)
  const receivers = history.runs.filter(({ memberId }) => to && memberId === to)
  // A lock needs only the voters, and a request only its receiver. A full member may be waiting to catch up.
  const needsVoters = op === 'lock' && !timeline.hasFault(call, [...LIMITS, 'flood'])
  if (needsVoters && touches(core.withoutQuorum, timeline.withEpisodes(call))) return 'postponed'
  if (needsVoters || receivers.length > 0) return core.statusOf(call, [timeline.runOf(call), ...receivers])
  return replicas.wholeStatus(timeline.withEpisodes(call), call)
}

function isExpected(call: Call, facts: Facts): boolean {
  const { history, timeline } = facts
  const { op, result = 'ok', token } = call
  const run = timeline.runOf(call)
  if (result === 'ok' || call.end >= run.stoppedAt) return true
  if (result === 'ERR_HEARSAY_STORE_FULL') return timeline.hasFault(call, LIMITS)
  if (result === 'ERR_HEARSAY_QUOTA') return op === 'quota'
  // A worker cannot start while the worker that has its port is outside the core.
  if (op === 'start') {
    const siblings = history.runs.filter(
      (other) => siblingsOf(history.topology, run.slot).includes(other.slot) && overlap(other, call),
    )
    return result === 'ERR_HEARSAY_BIND' && facts.core.statusOf(call, siblings, timeline.frozen) !== 'checked'
  }
  if (op === 'flush') return timeline.hasFault(call, ['disk']) || touches(timeline.slow, call)
  if (op === 'backup' || op === 'restore') return touches([...facts.replicas.splits, ...timeline.slow], call)
  // The application releases a lock without waiting for its fenced update.
  if (op === 'update' && token !== undefined && result === 'ERR_HEARSAY_LOCK_LOST') return true
  // Socket.IO's own errors have no code.
  const isTransient =
    op === 'io fetch' ? /time(d )?out/i.test(call.message ?? '') : TRANSIENT.includes(result)
  return isTransient && !LOCAL.includes(op) && waitStatus(call, facts) !== 'checked'
}

export function checkErrors(facts: Facts, verdict: Verdict): void {
  const { history, timeline } = facts
  for (const call of history.calls) {
    const { op, id, run, result, codes = [], message = '', end } = call
    if (call.to !== undefined) verdict.admits('request: availability', waitStatus(call, facts))
    if (op === 'error') {
      const isDiskFull = codes[0] === 'ERR_HEARSAY_STORAGE' && timeline.during(call, ['disk']).length > 0
      if (!isDiskFull) verdict.fail(ERRORS, end, `${run} emitted an error: ${message}`)
    } else if (op === 'warning' && message.startsWith('Socket.IO')) {
      const isUndelivered =
        message.endsWith('other servers did not get a message') &&
        TRANSIENT.includes(codes[0] as string) &&
        facts.core.wholeStatus({ start: end - RESPONSE_MS, end }) !== 'checked'
      if (!isUndelivered) verdict.fail(ERRORS, end, `${run} emitted a warning: ${message} (${codes})`)
    } else if (!isExpected(call, facts))
      verdict.fail(`${ERRORS}: ${result}`, end, `the ${op} ${id} failed with ${result}: ${message}`)
  }
  for (const { id, n = 0, of = 0, end } of callsOf(history, 'quota'))
    if (verdict.admits('Namespace quota') && n > of)
      verdict.fail('Namespace quota', end, `${id} wrote ${n} bytes with a quota of ${of}`)
  for (const { id, fate, end } of history.runs)
    if (fate === 'exited') verdict.fail(ERRORS, end, `${id} exited by itself`)
}
