// Checks that calls fail only for a reason in the schedule, and that no member exits by itself.
import { type Call, callsOf, type History, overlap, type Run, type Span } from '../history.js'
import { LIMITS } from '../plan.js'
import { siblingsOf } from '../topology.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import { Contacts } from './contacts.js'
import type { Verdict } from './verdict.js'

const ERRORS = 'Errors'
/** What a call that waits for other members can get during any fault. */
const TRANSIENT = ['TIMEOUT', 'NO_QUORUM', 'LOCK_LOST', 'UNKNOWN_MEMBER', 'NO_ANSWER', 'BUSY'].map(
  (code) => `ERR_HEARSAY_${code}`,
)
/** Calls that wait for no other member. */
const LOCAL = ['set', 'delete', 'ephemeral', 'flush', 'add', 'broadcast', 'rotateKeys', 'hit', 'io emit']

/** A Socket.IO server warns if it cannot deliver its response to a request, after at most this time. */
const RESPONSE_MS = 10_000

/** Whether the schedule explains why a Socket.IO server got no answer from another in this span. */
const mayMissAnswers = (run: Run, span: Span, assumptions: Assumptions, contacts: Contacts): boolean =>
  excuseFor(assumptions.slow, span) !== undefined || contacts.mayMissAnswers(run, span)

function isExpected(
  call: Call,
  run: Run,
  history: History,
  assumptions: Assumptions,
  contacts: Contacts,
): boolean {
  const { op, result = 'ok', token } = call
  if (result === 'ok' || call.end >= run.stoppedAt) return true
  const hasFault = (kinds: readonly string[]) =>
    history.episodes.some(
      (episode) => overlap(episode, call) && assumptions.during(episode, kinds).length > 0,
    )
  if (result === 'ERR_HEARSAY_STORE_FULL') return hasFault(LIMITS)
  if (result === 'ERR_HEARSAY_QUOTA') return op === 'quota'
  if (op === 'start') {
    // A worker cannot start while the worker that has its port does not answer.
    const siblings = siblingsOf(history.topology, run.slot)
    const isSilent =
      assumptions
        .during(call, ['pause', 'cpu', 'starved'])
        .some(({ slots }) => slots.some((slot) => siblings.includes(slot))) ||
      assumptions.stoppedIn(call).some(({ slot }) => siblings.includes(slot))
    return result === 'ERR_HEARSAY_BIND' && isSilent
  }
  if (op === 'backup' || op === 'restore')
    return (excuseFor(assumptions.unsettled, call) ?? excuseFor(assumptions.slow, call)) !== undefined
  if (op === 'flush') return hasFault(['disk']) || excuseFor(assumptions.slow, call) !== undefined
  // The application releases a lock without waiting for its fenced update.
  if (op === 'update' && token !== undefined && result === 'ERR_HEARSAY_LOCK_LOST') return true
  // Socket.IO's own errors have no code.
  if (op === 'io fetch')
    return /time(d )?out/i.test(call.message ?? '') && mayMissAnswers(run, call, assumptions, contacts)
  if (LOCAL.includes(op) || !TRANSIENT.includes(result)) return false
  return (
    assumptions.isDisturbed(call) ||
    (excuseFor(assumptions.unsettled, call) ?? excuseFor(assumptions.slow, call)) !== undefined
  )
}

export function checkErrors(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const runs = new Map(history.runs.map((run) => [run.id, run]))
  const contacts = new Contacts(history, assumptions)
  for (const call of history.calls) {
    if (call.op === 'error') {
      const isDiskFull =
        call.codes?.[0] === 'ERR_HEARSAY_STORAGE' && assumptions.during(call, ['disk']).length > 0
      if (!isDiskFull) verdict.fail(ERRORS, call.end, `${call.run} emitted an error: ${call.message}`)
    } else if (call.op === 'warning' && call.message?.startsWith('Socket.IO')) {
      const { run, codes = [], message = '', end } = call
      const isUndelivered =
        message.endsWith('other servers did not get a message') &&
        TRANSIENT.includes(codes[0] as string) &&
        mayMissAnswers(runs.get(run) as Run, { start: end - RESPONSE_MS, end }, assumptions, contacts)
      if (!isUndelivered) verdict.fail(ERRORS, end, `${run} emitted a warning: ${message} (${codes})`)
    } else if (!isExpected(call, runs.get(call.run) as Run, history, assumptions, contacts))
      verdict.fail(
        `${ERRORS}: ${call.result}`,
        call.end,
        `the ${call.op} ${call.id} failed with ${call.result}: ${call.message}`,
      )
  }
  for (const { id, n = 0, of = 0, end } of callsOf(history, 'quota'))
    if (verdict.admits('Namespace quota') && n > of)
      verdict.fail('Namespace quota', end, `${id} wrote ${n} bytes with a quota of ${of}`)
  for (const { id, fate, end } of history.runs)
    if (fate === 'exited') verdict.fail(ERRORS, end, `${id} exited by itself`)
}
