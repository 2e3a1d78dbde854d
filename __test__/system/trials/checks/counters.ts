// Checks the counter. `add` adds 1. `sum` has the value `n`, and is `quiet` at the end, when no member adds
// any more.
import { runningMs } from '../delays.js'
import { type Call, callsOf, type History, type Run } from '../history.js'
import { roundTripMs } from '../topology.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import type { Verdict } from './verdict.js'

const COUNTERS = 'Counters'

/** Without a fault, a write has replicated after this time. On a LAN, that normally takes 100 ms. */
export const replicatedMs = ({ topology }: History): number => 2_000 + 3 * roundTripMs(topology)

export function checkCounters(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const adds = callsOf(history, 'add').filter(({ result }) => result === 'ok' || result === undefined)
  const sums = callsOf(history, 'sum')
  for (const { id, n = 0, end } of sums) {
    const most = adds.filter(({ start }) => start <= end).length
    if (n > most) verdict.fail(COUNTERS, end, `${id} read ${n} after ${most} additions`)
  }

  const runs = new Map(history.runs.map((run) => [run.id, run]))
  const whyLost = (add: Call): string | undefined => {
    const run = runs.get(add.run) as Run
    if (run.fate === 'finished') return undefined
    const exit = { start: run.stoppedAt, end: run.end }
    const replication = { start: add.start, end: run.stoppedAt }
    if (run.fate !== 'left' && runningMs(history.delays, replication) < replicatedMs(history))
      return 'its member was killed'
    const episode = history.episodes.find(({ start, end }) => start <= run.stoppedAt && run.stoppedAt <= end)
    const isRecent = add.start > (episode ?? exit).start - replicatedMs(history)
    const isLagging =
      excuseFor(assumptions.unsettled, exit) !== undefined ||
      assumptions.during(exit, ['flood', 'block']).length > 0
    if (isRecent && isLagging) return 'its member exited before replication'
    return excuseFor(assumptions.lostValues, { start: add.start, end: Number.POSITIVE_INFINITY })
  }
  const finals = sums.filter(({ quiet }) => quiet)
  if (finals.length === 0) return
  const least = adds.filter((add) => verdict.admits(COUNTERS, whyLost(add))).length
  for (const { run, n = 0, end } of finals) {
    if (n < least) verdict.fail(COUNTERS, end, `${run} counts ${n}, but ${least} additions had replicated`)
    if (n !== finals[0]?.n)
      verdict.fail(COUNTERS, end, `${run} counts ${n}, and ${finals[0]?.run} counts ${finals[0]?.n}`)
  }
}
