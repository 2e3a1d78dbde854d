// Checks sessions. A session's ID is that of its `login`, and `logout` has it as `key`. Both have in `sees` the
// members that the server did not even suspect. `sessions` lists a server's IDs as `items`, and is `quiet` at
// the end, when the state has converged.
import { runningMs } from '../delays.js'
import { SESSION_MS } from '../features.js'
import { type Call, callsOf, groupBy, type History, overlap, type Run, type Span } from '../history.js'
import { skewMs } from '../topology.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import { Contacts } from './contacts.js'
import { replicatedMs } from './counters.js'
import type { Verdict } from './verdict.js'

const SESSIONS = 'Sessions'
/** A change waits this long for a server on a LAN. After a timeout, changes skip it until it answers, and for at least `SKIP_MS`. */
const [TIMEOUT_MS, SKIP_MS] = [500, 1_000]

/** Whether a change took as long as its timeout, during a fault or on a busy machine. */
const hasTimedOut = (change: Call, assumptions: Assumptions): boolean =>
  change.end - change.start >= TIMEOUT_MS &&
  (assumptions.isDisturbed(change) || assumptions.isBusy(change, TIMEOUT_MS / 2))

/**
 * The times in which `writer` may have given up on `reader`. A timeout that an unreachable third server explains
 * excuses no other server, unless load could have delayed them all.
 */
function timesSkipped(
  writer: Run,
  reader: Run,
  timedOut: Call[],
  assumptions: Assumptions,
  contacts: Contacts,
): Span[] {
  const apart = [contacts.beforeMeeting(writer, reader), ...contacts.separations(writer, reader)]
  return timedOut.flatMap((change) => {
    if (change.run !== writer.id) return []
    const ends = apart.filter((span) => overlap(span, change)).map(({ end }) => end)
    const isLoaded =
      assumptions.isBusy(change, TIMEOUT_MS / 2) || assumptions.during(change, ['flood']).length > 0
    if (ends.length === 0 && !isLoaded && contacts.mayMissAnswers(writer, change)) return []
    return [{ start: change.start, end: Math.max(assumptions.recoveredAt(change.end + SKIP_MS), ...ends) }]
  })
}

/** Why a server that was running may lack a change that has completed. */
function whyUnconfirmed(
  change: Call,
  reader: Run,
  assumptions: Assumptions,
  contacts: Contacts,
): string | undefined {
  const recent = { start: change.start - assumptions.contactMs, end: change.end }
  if (assumptions.during(recent, ['pause', 'block', 'cpu']).some(({ slots }) => slots.includes(reader.slot)))
    return 'the server was paused or blocked'
  return contacts.whySkipped(change, reader)
}

/** Why a server that became ready after a change may not have received it with the state. */
function whyUncopied(
  change: Call,
  writer: Run,
  reader: Run,
  history: History,
  assumptions: Assumptions,
): string | undefined {
  const replication = { start: change.end, end: Math.min(reader.start, writer.stoppedAt) }
  if (runningMs(history.delays, replication) < replicatedMs(history))
    return 'a server started or exited before replication'
  const span = { start: change.start, end: reader.readyAt as number }
  if (assumptions.during(span, ['flood']).length > 0) return 'a server started while replication lagged'
  return excuseFor([...assumptions.unsettled, ...assumptions.lostValues], span)
}

/** Once a login or logout has completed, every server sees it. */
export function checkSessions(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const runs = new Map(history.runs.map((run) => [run.id, run]))
  const changes = callsOf(history, 'login', 'logout')
  const logins = new Map(callsOf(history, 'login').map((call) => [call.id, call]))
  const logouts = groupBy(callsOf(history, 'logout'), ({ key }) => key)
  const timedOut = changes.filter((change) => hasTimedOut(change, assumptions))
  const contacts = new Contacts(history, assumptions)
  const answered = callsOf(history, 'sessions').filter(({ result }) => result === 'ok')
  for (const { id, items = [], end } of answered)
    for (const item of items)
      if (!((logins.get(item)?.start ?? Number.NaN) <= end))
        verdict.fail(SESSIONS, end, `${id} has the session ${item}, which no server wrote`)

  for (const [run, lists] of groupBy(answered, ({ run }) => run)) {
    const reader = runs.get(run) as Run
    const skipped = new Map(
      history.runs.map((writer) => [writer, timesSkipped(writer, reader, timedOut, assumptions, contacts)]),
    )
    for (const change of changes.filter(({ result }) => result === 'ok')) {
      const isLogin = change.op === 'login'
      const session = isLogin ? change.id : (change.key as string)
      // A TTL expires at a whole second, by each server's own clock.
      const expiry = change.start + SESSION_MS - 1_000 - skewMs(history.topology)
      const until = isLogin
        ? Math.min(expiry, logouts.get(session)?.[0]?.start ?? expiry)
        : Number.POSITIVE_INFINITY
      const later = lists.filter(({ start, end }) => start > change.end && end < until)
      if (later.length === 0) continue
      const writer = runs.get(change.run) as Run
      let excuse: string | undefined
      if (reader === writer) excuse = undefined
      else if ((reader.readyAt ?? reader.end) > change.start)
        excuse = whyUncopied(change, writer, reader, history, assumptions)
      else {
        excuse = skipped.get(writer)?.some(({ start, end }) => start <= change.start && change.start <= end)
          ? 'a server did not answer in time'
          : whyUnconfirmed(change, reader, assumptions, contacts)
      }
      const isDue = verdict.admits(SESSIONS, excuse)
      const wrong = later.find(
        ({ items = [], quiet }) =>
          (isDue || (quiet && writer.fate === 'finished')) && items.includes(session) !== isLogin,
      )
      if (wrong !== undefined)
        verdict.fail(
          SESSIONS,
          wrong.end,
          `${wrong.id} ${isLogin ? 'lacks' : 'has'} the session ${session} ${Math.round(wrong.start - change.end)} ms after the ${change.op} ${change.id}`,
        )
    }
  }
}
