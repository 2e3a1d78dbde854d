// Checks atomic updates. Each update increments a number, so the values of a key form a chain.
//
// - `update` has `key`, `saw` with what its function received, `sees`, and `token` if it is fenced.
// - `peek` has `key`, and the number `n` that `get` returned.
import { type Call, callsOf, groupBy, type History, overlap, type Run } from '../history.js'
import { LIMITS } from '../plan.js'

import { type Assumptions, type Excuse, excuseFor } from './assumptions.js'
import { Contacts } from './contacts.js'
import type { Verdict } from './verdict.js'

const ATOMIC = 'Atomic update'
const FENCED = 'Fenced write'
const VISIBLE = 'Visibility of an update'

/** The number that an update wrote. */
const numberOf = ({ saw }: Call): number => (saw?.[0]?.n ?? 0) + 1

/** A function runs at most once, and receives only what another update may have written. */
function checkInput(call: Call, updates: Map<string, Call>, verdict: Verdict): void {
  const { id, end, key, result, saw = [] } = call
  if (saw.length > 1 || (saw.length === 0 && result === 'ok'))
    verdict.fail(ATOMIC, end, `the function of ${id} ran ${saw.length} times`)
  const [old] = saw
  if (!old) return
  const writer = updates.get(old.by)
  if (writer === undefined || writer.key !== key || numberOf(writer) !== old.n)
    verdict.fail(ATOMIC, end, `${id} read ${old.n} from '${key}', which no update wrote`)
  // Calls on one member are batched, and a batch that is rejected has seen its own intermediate values.
  else if (writer.mayHaveRun === false && (writer.run !== call.run || result === 'ok'))
    verdict.fail(
      ATOMIC,
      end,
      `${id} read the value of ${writer.id}, which failed with ${writer.result} and mayHaveRun: false`,
    )
}

/**
 * No number is confirmed twice, and an update that begins after another has resolved gets a higher number.
 */
function checkChain(
  confirmed: Call[],
  excuses: Excuse[],
  isFlushed: (call: Call) => boolean,
  verdict: Verdict,
): void {
  for (const call of confirmed) {
    let excused = excuseFor(excuses, call)
    const rival = confirmed.findLast((other) => {
      if (other === call || other.start > call.start || numberOf(other) < numberOf(call)) return false
      if (other.end >= call.start && numberOf(other) > numberOf(call)) return false
      const between = { start: other.start, end: Math.max(other.end, call.end) }
      const excuse = excuses.find(
        (each) => overlap(each, between) && !(each.keepsFlushed && isFlushed(other)),
      )
      excused ??= excuse?.reason
      return excuse === undefined
    })
    verdict.admits(ATOMIC, rival === undefined ? excused : undefined)
    if (rival !== undefined)
      verdict.fail(
        ATOMIC,
        call.end,
        `${call.id} got number ${numberOf(call)} of '${call.key}' after ${rival.id} got ${numberOf(rival)}`,
      )
  }
}

/** Once an update has resolved, all members that its caller could reach read its value or a later one. */
function checkVisible(history: History, confirmed: Call[], assumptions: Assumptions, verdict: Verdict): void {
  const runs = new Map(history.runs.map((run) => [run.id, run]))
  const contacts = new Contacts(history, assumptions)
  for (const peek of callsOf(history, 'peek')) {
    const last = confirmed.findLast(({ key, end }) => key === peek.key && end < peek.start)
    if (last === undefined) continue
    const span = { start: last.start, end: peek.end }
    const reader = runs.get(peek.run) as Run
    const hits = (kinds: readonly string[], ...slots: number[]) =>
      assumptions
        .during(assumptions.withEpisodes(last), kinds)
        .some((fault) => slots.every((slot) => fault.slots.includes(slot)))
    const excuse =
      contacts.whySkipped(last, reader) ??
      (hits(LIMITS, reader.slot) ? 'the reader was full' : undefined) ??
      (last.run !== reader.id && hits(['link'], reader.slot, (runs.get(last.run) as Run).slot)
        ? 'the link to the reader had failed'
        : undefined) ??
      excuseFor([...assumptions.secondGroups, ...assumptions.lostValues], span)
    if (verdict.admits(VISIBLE, excuse) && (peek.n ?? 0) < numberOf(last))
      verdict.fail(
        VISIBLE,
        peek.end,
        `${peek.id} read ${peek.n} from '${peek.key}' after ${last.id} got ${numberOf(last)}`,
      )
  }
}

export function checkUpdates(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const updates = callsOf(history, 'update')
  const byId = new Map(updates.map((call) => [call.id, call]))
  for (const call of updates) checkInput(call, byId, verdict)

  const flushes = callsOf(history, 'flush').filter(({ result }) => result === 'ok')
  const flushedAt = new Map(flushes.map(({ run, start }) => [run, start]))
  const isFlushed = ({ run, end }: Call) => end < (flushedAt.get(run) ?? 0)
  const confirmed = updates.filter(({ result }) => result === 'ok')
  const excuses = [...assumptions.secondGroups, ...assumptions.lostValues]
  for (const calls of groupBy(confirmed, ({ key }) => key).values())
    checkChain(calls, excuses, isFlushed, verdict)

  for (const call of confirmed) {
    if (call.token === undefined || !verdict.admits(FENCED, excuseFor(assumptions.secondGroups, call)))
      continue
    const old = call.saw?.[0]
    if (old && (old.token ?? 0) > call.token)
      verdict.fail(
        FENCED,
        call.end,
        `${call.id} with token ${call.token} overwrote ${old.by} with ${old.token}`,
      )
  }
  checkVisible(history, confirmed, assumptions, verdict)
}
