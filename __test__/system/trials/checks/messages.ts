// Checks broadcasts, direct messages, requests and queries.
//
// - `subscribed`, `broadcast` and `heard` have the topic as `key`. The last two have the sender's number `n`,
//   and `heard` has the sender as `from`.
// - `reached` has the sender and number of a broadcast as `value`, and its result in `n` and `of`. `lagged`
//   counts `n` lost broadcasts.
// - `send`, `request`, `any` (a request to any member), `charge` (a request without an answer) and `query`
//   carry their ID. A member that handles one records `ran` with that ID as `value`.
import { type Call, callsOf, groupBy, NEVER, overlap, type Run, successesOf } from '../history.ts'
import type { Facts } from './facts.ts'
import { touches } from './timeline.ts'
import type { Status, Verdict } from './verdict.ts'

/**
 * A broadcast is normally delivered within this time. A sender that exits earlier may not have sent it to all
 * members.
 */
const DELIVERY_MS = 4_000

/**
 * The status of the check that a subscriber has got a broadcast when it stops. A fault between two members that
 * keep running only delays it. `hasLeft` is whether any other member got it.
 */
function deliveryStatus(call: Call, receiver: Run, hasLeft: boolean, { timeline, core }: Facts): Status {
  const sender = timeline.runOf(call)
  const delivery = { start: call.start, end: call.start + DELIVERY_MS }
  const sending = { ...delivery, end: Math.min(delivery.end, sender.stoppedAt - 1) }
  const isSent = core.deadline(call.start, DELIVERY_MS, [sender]) < NEVER
  if (sender.fate === 'killed' && !isSent && !hasLeft) return 'cancelled'
  if (core.has(sending, sender) && core.has(delivery, receiver) && !touches(timeline.frozen, delivery))
    return 'checked'
  // The sender may not have known the subscriber, or may have exited before it reached the subscriber again.
  const pair = [sender, receiver]
  const haveMet = pair.every((run) => core.joinedAt(run) < call.start)
  if (haveMet && core.deadline(call.start, DELIVERY_MS, pair) < NEVER) return 'postponed'
  const changes = [sender.start, sender.stoppedAt, receiver.start]
  const isLost = [...core.splits, ...timeline.frozen].some(
    (split) => overlap(split, delivery) && changes.some((at) => split.start <= at && at <= split.end),
  )
  return isLost ? 'cancelled' : 'postponed'
}

/** Each subscriber gets a broadcast at most once and in order. It gets all of them, or is told how many it missed. */
function checkBroadcasts(facts: Facts, verdict: Verdict): void {
  const { history, timeline, replicas } = facts
  const heard = groupBy(callsOf(history, 'heard'), ({ run }) => run)
  const left = new Set<string>()
  for (const [run, calls] of heard) {
    const last = new Map<string, number>()
    for (const { key, from, n = 0, end } of calls) {
      const before = last.get(`${key} ${from}`) ?? -1
      if (n <= before) verdict.fail('broadcast', end, `${run} got number ${n} from ${from} after ${before}`)
      last.set(`${key} ${from}`, n)
      if (from !== run) left.add(`${from} ${n}`)
    }
  }
  const broadcasts = successesOf(history, 'broadcast')
  for (const receiver of history.runs) {
    const own = (op: string) => callsOf(history, op).filter(({ run }) => run === receiver.id)
    const topics = own('subscribed').map(({ key }) => key)
    const got = new Set(heard.get(receiver.id)?.map(({ from, n }) => `${from} ${n}`))
    const seesQuietEnd = own('entries').some(({ quiet }) => quiet)
    const isMissing = (call: Call) => {
      const name = `${call.run} ${call.n}`
      const pair = [receiver, timeline.runOf(call)]
      // A subscriber that stops loses what is still on its way.
      const isDue = seesQuietEnd || replicas.deadline(call.start, DELIVERY_MS, pair, timeline.slow) < NEVER
      const status = isDue ? deliveryStatus(call, receiver, left.has(name), facts) : 'cancelled'
      verdict.admits('broadcast', status)
      return status !== 'cancelled' && !got.has(name)
    }
    const missing = broadcasts
      .filter(
        ({ key, start }) =>
          start > (receiver.readyAt ?? NEVER) && start < receiver.stoppedAt && topics.includes(key),
      )
      .filter(isMissing)
    const told = own('lagged').reduce((sum, { n = 0 }) => sum + n, 0)
    const examples = missing.slice(0, 3).map(({ id }) => id)
    if (missing.length > told)
      verdict.fail(
        'broadcast',
        missing[0]?.start ?? 0,
        `${receiver.id} missed ${missing.length} broadcasts and was told of ${told}: ${examples.join(', ')}`,
      )
  }
}

/** `reached` counts only members that have the broadcast, including its sender. */
function checkReached({ history, core }: Facts, verdict: Verdict): void {
  const heard = groupBy(callsOf(history, 'heard'), ({ from, n }) => `${from} ${n}`)
  for (const { id, result, value = '', n = 0, of = 0, start, end } of callsOf(history, 'reached')) {
    if (result !== 'ok') continue
    const hearers = heard.get(value)?.map(({ run }) => run) ?? []
    // A process can have the broadcast, and exit before its subscriber runs, or not have subscribed yet.
    const span = { start, end: end + DELIVERY_MS }
    const unsure = history.runs.filter(
      (run) => !hearers.includes(run.id) && overlap(run, span) && !core.has(span, run),
    )
    verdict.admits('broadcast: reached')
    if (n > of || n > hearers.length + unsure.length)
      verdict.fail(
        'broadcast: reached',
        end,
        `${id} reached ${n} of ${of} members, but ${hearers.length} got the broadcast`,
      )
  }
}

/** Answers carry only a name, which a process shares with its predecessor until the caller has noticed that exit. */
function hasRepeatedAnswer(call: Call, { history, timeline }: Facts): boolean {
  const unnoticed = history.runs.filter(
    (run) => run.stoppedAt < call.end && timeline.exitNoticedAt(timeline.runOf(call), run) >= call.start,
  )
  return [...groupBy(call.answers ?? [], ({ from }) => from).values()].some(
    (answers) => answers.length > Math.min(1 + unnoticed.length, new Set(answers.map(({ run }) => run)).size),
  )
}

/** A call is handled at most once, after it began, and its outcome is true. */
function checkCalls(facts: Facts, verdict: Verdict): void {
  const { history } = facts
  const calls = new Map(
    callsOf(history, 'send', 'request', 'any', 'charge', 'query').map((call) => [call.id, call]),
  )
  const handled = groupBy(callsOf(history, 'ran'), ({ value }) => value)
  for (const { run, value = '', end } of callsOf(history, 'ran'))
    if (!(end >= (calls.get(value)?.start ?? Number.NaN)))
      verdict.fail('request', end, `${run} handled ${value} before it was sent`)
  for (const call of calls.values()) {
    const { op, id, end, result, mayHaveRun, answers = [] } = call
    const guarantee = op === 'send' || op === 'query' ? op : 'request'
    const by = handled.get(id)?.map(({ run }) => run) ?? []
    const fail = (text: string) => verdict.fail(guarantee, end, `${id} ${text}, and was handled by [${by}]`)
    verdict.admits(guarantee)
    if (new Set(by).size < by.length || (op !== 'query' && by.length > 1)) fail('may run once')
    if (mayHaveRun === false && by.length > 0) fail(`failed with ${result} and mayHaveRun: false`)
    if (op === 'any' && mayHaveRun === false && result === 'ERR_HEARSAY_UNKNOWN_MEMBER')
      fail('was rejected by one member without trying another')
    if (result !== 'ok' || op === 'send') continue
    const isWrong =
      answers.some(
        ({ code, asked, run = '' }) => code === undefined && (asked !== id || !by.includes(run)),
      ) ||
      hasRepeatedAnswer(call, facts) ||
      (op !== 'query' && (by.length !== 1 || answers.length !== (op === 'charge' ? 0 : 1)))
    if (isWrong) fail(`got ${JSON.stringify(answers)}`)
  }
}

export function checkMessages(facts: Facts, verdict: Verdict): void {
  checkBroadcasts(facts, verdict)
  checkReached(facts, verdict)
  checkCalls(facts, verdict)
}
