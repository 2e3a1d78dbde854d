// Checks the counters. `add` adds 1. `sum` has the value `n`, and is `quiet` at the end, when no member adds
// any more. Between episodes, `additions` has the `counts` of the processes' own counters.
import { type Call, callsOf, groupBy } from '../history.ts'
import { LIMITS } from '../plan.ts'
import type { Facts } from './facts.ts'
import type { Verdict } from './verdict.ts'

const COUNTERS = 'Counters'

export function checkCounters({ history, losses, timeline }: Facts, verdict: Verdict): void {
  const adds = callsOf(history, 'add').filter(({ result }) => result === 'ok' || result === undefined)
  const sums = callsOf(history, 'sum')
  const checked = new Set<Call>()
  for (const sum of sums) {
    const { id, n = 0, end, quiet } = sum
    const earlier = adds.filter(({ start }) => start <= end)
    if (n > earlier.length) verdict.fail(COUNTERS, end, `${id} read ${n} after ${earlier.length} additions`)
    // A full member may lack any entry.
    if (quiet || timeline.hasFault(sum, LIMITS)) continue
    // These must be counted now, even if a later fault may lose them.
    const due = earlier.filter((add) => losses.isDue(add, sum, 'postponed'))
    if (n < due.length) verdict.fail(COUNTERS, end, `${id} read ${n}, but ${due.length} additions were due`)
    for (const add of due) checked.add(add)
  }

  const addsByWriter = groupBy(adds, ({ run }) => run)
  for (const { run, start, end, counts = {} } of callsOf(history, 'additions'))
    for (const [writer, own] of addsByWriter) {
      // A process writes its running total, which includes its earlier additions.
      const due = own.slice(0, own.findLastIndex((add) => add.end < start && losses.survives(add, start)) + 1)
      const [n, most] = [counts[writer] ?? 0, own.filter((add) => add.start <= end).length]
      if (n < due.length || n > most)
        verdict.fail(
          COUNTERS,
          end,
          `${run} has ${n} additions of ${writer} instead of ${due.length} to ${most}`,
        )
      for (const add of due) checked.add(add)
    }

  const finals = sums.filter(({ quiet }) => quiet)
  if (finals.length === 0) return
  const surviving = adds.filter((add) => losses.survives(add))
  for (const add of surviving) checked.add(add)
  for (const add of adds) verdict.admits(COUNTERS, checked.has(add) ? 'checked' : 'cancelled')
  const least = surviving.length
  for (const { run, n = 0, end } of finals) {
    if (n < least) verdict.fail(COUNTERS, end, `${run} counts ${n}, but ${least} additions had replicated`)
    if (n !== finals[0]?.n)
      verdict.fail(COUNTERS, end, `${run} counts ${n}, and ${finals[0]?.run} counts ${finals[0]?.n}`)
  }
}
