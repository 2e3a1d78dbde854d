// Checks that calls fail only for a reason in the schedule, and that no member exits by itself.
import { type Call, callsOf, overlap, type Span } from '../history.js'
import { LIMITS } from '../plan.js'
import { siblingsOf } from '../topology.js'
import type { Facts } from './facts.js'
import { leaseStatus } from './leases.js'
import { touches } from './timeline.js'
import type { Status, Verdict } from './verdict.js'

const ERRORS = 'Errors'
/** What a call that waits for other members can get during any fault. */
const TRANSIENT = ['TIMEOUT', 'NO_QUORUM', 'LOCK_LOST', 'UNKNOWN_MEMBER', 'NO_ANSWER', 'BUSY'].map(
  (code) => `ERR_HEARSAY_${code}`,
)
/** Calls that wait for no other member. */
const LOCAL = ['set', 'delete', 'ephemeral', 'flush', 'add', 'broadcast', 'rotateKeys', 'hit', 'io emit']

/** A Socket.IO server warns if it cannot deliver its response to a request, after at most this time. */
const RESPONSE_MS = 10_000

/** The status of the check that a call succeeds which waits for all members. */
const answersStatus = (span: Span, { core }: Facts): Status =>
  core.isWhole(span) ? core.statusOf(span, []) : 'postponed'

/** The status of the check that a call which waits for other members does not time out. */
function waitStatus(call: Call, facts: Facts): Status {
  const { history, timeline, core, replicas } = facts
  if (call.op === 'lock' && call.result === 'ERR_HEARSAY_LOCK_LOST')
    return leaseStatus(call, call.done ?? call.end, facts)
  if (call.op === 'io fetch') return answersStatus(call, facts)
  const receiver = history.runs.find(({ memberId }) => memberId === call.to)
  if (call.to && receiver) return core.statusOf(call, [timeline.runOf(call), receiver])
  return replicas.isWhole(timeline.withEpisodes(call)) ? core.statusOf(call, []) : 'postponed'
}

function isExpected(call: Call, facts: Facts): boolean {
  const { history, timeline } = facts
  const { op, result = 'ok', token } = call
  const run = timeline.runOf(call)
  if (result === 'ok' || call.end >= run.stoppedAt) return true
  const hasFault = (kinds: readonly string[]) =>
    timeline.during(timeline.withEpisodes(call), kinds).length > 0
  if (result === 'ERR_HEARSAY_STORE_FULL') return hasFault(LIMITS)
  if (result === 'ERR_HEARSAY_QUOTA') return op === 'quota'
  // A worker cannot start while the worker that has its port is outside the core.
  if (op === 'start') {
    const siblings = history.runs.filter(
      (other) => siblingsOf(history.topology, run.slot).includes(other.slot) && overlap(other, call),
    )
    return result === 'ERR_HEARSAY_BIND' && facts.core.statusOf(call, siblings, timeline.frozen) !== 'checked'
  }
  if (op === 'flush') return hasFault(['disk']) || touches(timeline.slow, call)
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
        answersStatus({ start: end - RESPONSE_MS, end }, facts) !== 'checked'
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
