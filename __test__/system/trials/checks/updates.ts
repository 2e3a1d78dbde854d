// Checks atomic updates. Each update increments a number, so the values of a key form a chain.
//
// - `update` has `key`, `saw` with what its function received, `sees`, and `token` if it is fenced.
// - `peek` has `key`, and the number `n` that `get` returned.
import { type Call, callsOf, groupBy, overlap } from '../history.ts'
import { isAmong, LIMITS } from '../plan.ts'
import type { Facts } from './facts.ts'
import { touches } from './timeline.ts'
import type { Verdict } from './verdict.ts'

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
function checkChain(confirmed: Call[], { losses }: Facts, verdict: Verdict): void {
  const mayBeUndone = (update: Call, end: number) =>
    touches(losses.secondGroups, { start: update.start, end }) || losses.mayLose(update, end)
  for (const [n, call] of confirmed.entries()) {
    const rival = confirmed.findLast((other) => {
      if (other === call || other.start > call.start || numberOf(other) < numberOf(call)) return false
      if (other.end >= call.start && numberOf(other) > numberOf(call)) return false
      return !mayBeUndone(other, Math.max(other.end, call.end))
    })
    verdict.admits(ATOMIC, mayBeUndone(confirmed[n - 1] ?? call, call.end) ? 'cancelled' : 'checked')
    if (rival !== undefined)
      verdict.fail(
        ATOMIC,
        call.end,
        `${call.id} got number ${numberOf(call)} of '${call.key}' after ${rival.id} got ${numberOf(rival)}`,
      )
  }
}

/** Once an update has resolved, all members that its caller could reach read its value or a later one. */
function checkVisible(confirmed: Call[], facts: Facts, verdict: Verdict): void {
  const { history, timeline, core, replicas, losses } = facts
  for (const peek of callsOf(history, 'peek')) {
    const last = confirmed.findLast(({ key, end }) => key === peek.key && end < peek.start)
    if (last === undefined) continue
    const reader = timeline.runOf(peek)
    // "The caller reaches each live member directly. The member has room for the value."
    const isHindered = replicas
      .absencesOf(timeline.runOf(last), reader)
      .some((gap) => gap.run === reader && overlap(gap, last) && isAmong([...LIMITS, 'link'], gap.cause))
    const isLost = touches([...losses.secondGroups, ...losses.lostValues], { ...last, end: peek.end })
    const status = isLost ? 'cancelled' : isHindered ? 'postponed' : core.waitedFor(last, reader)
    verdict.admits(VISIBLE, status)
    if ((peek.n ?? 0) < numberOf(last) && losses.isDue(last, peek, status))
      verdict.fail(
        VISIBLE,
        peek.end,
        `${peek.id} read ${peek.n} from '${peek.key}' after ${last.id} got ${numberOf(last)}`,
      )
  }
}

export function checkUpdates(facts: Facts, verdict: Verdict): void {
  const updates = callsOf(facts.history, 'update')
  const byId = new Map(updates.map((call) => [call.id, call]))
  for (const call of updates) checkInput(call, byId, verdict)

  const confirmed = updates.filter(({ result }) => result === 'ok')
  for (const calls of groupBy(confirmed, ({ key }) => key).values()) checkChain(calls, facts, verdict)

  for (const call of confirmed.filter(({ token }) => token !== undefined)) {
    if (!verdict.admits(FENCED, touches(facts.losses.secondGroups, call) ? 'cancelled' : 'checked')) continue
    const old = call.saw?.[0]
    if (old && (old.token ?? 0) > (call.token as number))
      verdict.fail(
        FENCED,
        call.end,
        `${call.id} with token ${call.token} overwrote ${old.by} with ${old.token}`,
      )
  }
  checkVisible(confirmed, facts, verdict)
}
