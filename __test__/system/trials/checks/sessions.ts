// Checks sessions. A session's ID is that of its `login`. `logout` has it as `key`, as does `save`, which writes
// the session again. All have in `sees` the members that the server did not even suspect. `sessions` lists a
// server's IDs as `items`, and is `quiet` at the end, when the state has converged.
import { SESSION_MS } from '../features.ts'
import { type Call, callsOf, groupBy, NEVER, type Run, successesOf } from '../history.ts'
import { isPlainRestart } from '../plan.ts'
import { skewMs } from '../topology.ts'
import type { Facts } from './facts.ts'
import { BESIDE_FAULT } from './leases.ts'
import type { Status, Verdict } from './verdict.ts'

export const SESSIONS = 'Sessions'
/** A change waits this long for a server on a LAN. After a timeout, changes skip it until it answers, and for at least `SKIP_MS`. */
const [TIMEOUT_MS, SKIP_MS] = [500, 1_000]

/** The status of the check that a server sees a change as soon as it has completed. `timedOut` are the changes that took too long. */
function statusOf(change: Call, reader: Run, timedOut: Call[], { timeline, core, replicas }: Facts): Status {
  const writer = timeline.runOf(change)
  if (writer === reader) return 'checked'
  const skipping = timedOut.filter(
    ({ run, start, end }) =>
      run === writer.id && start <= change.start && change.start <= timeline.caughtUpAt(end + SKIP_MS),
  )
  if (!core.has(change, writer, reader) || skipping.some((late) => !replicas.has(late, writer, reader)))
    return 'postponed'
  const isStarved = skipping.some((late) => timeline.isBusy(late, TIMEOUT_MS / 2))
  return isStarved ? 'starved' : core.waitedFor(change, reader)
}

/** The tally for the changes from before this server's start. */
function restartTally({ start }: Run, { history, timeline }: Facts): string {
  const [first] = history.episodes
  const faults = first && first.start <= start && start <= first.end ? timeline.during(first) : []
  const isPlain = isPlainRestart(
    history.topology,
    faults.filter(({ kind }) => kind !== 'starved'),
  )
  return `${SESSIONS}, after a restart${isPlain ? '' : ' among faults'}`
}

/** Once a login or logout has completed, every server in the core sees it, and the others do after the recovery. */
export function checkSessions(facts: Facts, verdict: Verdict): void {
  const { history, timeline, core, losses } = facts
  const logins = new Map(callsOf(history, 'login').map((call) => [call.id, call]))
  const logouts = groupBy(callsOf(history, 'logout'), ({ key }) => key)
  const timedOut = callsOf(history, 'login', 'logout', 'save').filter(
    ({ start, end }) => end - start >= TIMEOUT_MS,
  )
  const answered = successesOf(history, 'sessions')
  for (const { id, items = [], end } of answered)
    for (const item of items)
      if (!((logins.get(item)?.start ?? Number.NaN) <= end))
        verdict.fail(SESSIONS, end, `${id} has the session ${item}, which no server wrote`)

  const changes = successesOf(history, 'login', 'logout')
  for (const lists of groupBy(answered, ({ run }) => run).values()) {
    const reader = timeline.runOf(lists[0] as Call)
    for (const change of changes) {
      const isLogin = change.op === 'login'
      const session = isLogin ? change.id : (change.key as string)
      // A TTL expires at a whole second, by each server's own clock.
      const expiry = change.start + SESSION_MS - 1_000 - skewMs(history.topology)
      const until = isLogin ? Math.min(expiry, logouts.get(session)?.[0]?.start ?? expiry) : NEVER
      const later = lists.filter(({ start, end }) => start > change.end && end < until)
      if (later.length === 0) continue
      const status = statusOf(change, reader, timedOut, facts)
      const due = later.filter((list) => losses.isDue(change, list, status))
      // A new server is checked on time if it must have the change when it first lists the sessions.
      const copied =
        due[0] === later[0] ? 'checked' : due[0] || losses.survives(change) ? 'postponed' : 'cancelled'
      if (reader.start > change.end) verdict.admits(restartTally(reader, facts), copied)
      else if (change.run !== reader.id) {
        verdict.admits(SESSIONS, status)
        if (!core.isWhole(change)) verdict.admits(SESSIONS + BESIDE_FAULT, status)
      }
      const wrong = due.find(({ items = [] }) => items.includes(session) !== isLogin)
      if (wrong !== undefined)
        verdict.fail(
          SESSIONS,
          wrong.end,
          `${wrong.id} ${isLogin ? 'lacks' : 'has'} the session ${session} ${Math.round(wrong.start - change.end)} ms after the ${change.op} ${change.id}`,
        )
    }
  }
}
