// Checks the counter. `add` adds 1. `sum` has the value `n`, and is `quiet` at the end, when no member adds
// any more.
import { callsOf } from '../history.js'
import type { Facts } from './facts.js'
import type { Verdict } from './verdict.js'

const COUNTERS = 'Counters'

export function checkCounters({ history, losses }: Facts, verdict: Verdict): void {
  const adds = callsOf(history, 'add').filter(({ result }) => result === 'ok' || result === undefined)
  const sums = callsOf(history, 'sum')
  for (const { id, n = 0, end } of sums) {
    const most = adds.filter(({ start }) => start <= end).length
    if (n > most) verdict.fail(COUNTERS, end, `${id} read ${n} after ${most} additions`)
  }

  const finals = sums.filter(({ quiet }) => quiet)
  if (finals.length === 0) return
  const least = adds.filter((add) =>
    verdict.admits(COUNTERS, losses.survives(add) ? 'checked' : 'cancelled'),
  ).length
  for (const { run, n = 0, end } of finals) {
    if (n < least) verdict.fail(COUNTERS, end, `${run} counts ${n}, but ${least} additions had replicated`)
    if (n !== finals[0]?.n)
      verdict.fail(COUNTERS, end, `${run} counts ${n}, and ${finals[0]?.run} counts ${finals[0]?.n}`)
  }
}
