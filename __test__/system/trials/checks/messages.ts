// Checks broadcasts, direct messages, requests and queries.
//
// - `subscribed`, `broadcast` and `heard` have the topic as `key`. The last two have the sender's number `n`,
//   and `heard` has the sender as `from`.
// - `reached` has the sender and number of a broadcast as `value`, and its result in `n` and `of`. `lagged`
//   counts `n` lost broadcasts.
// - `send`, `request`, `any` (a request to any member), `charge` (a request without an answer) and `query`
//   carry their ID. A member that handles one records `ran` with that ID as `value`.
import { type Call, callsOf, groupBy, type History, overlap, type Run } from '../history.js'
import { podOf } from '../topology.js'
import { type Assumptions, excuseFor } from './assumptions.js'
import { Contacts } from './contacts.js'
import type { Verdict } from './verdict.js'

/**
 * A broadcast is normally delivered within this time. A sender that exits earlier may not have sent it to all
 * members.
 */
const DELIVERY_MS = 4_000

/**
 * Each subscriber gets a broadcast at most once and in order. One that runs until the end gets all of them,
 * or is told how many it missed.
 */
function checkBroadcasts(
  history: History,
  assumptions: Assumptions,
  contacts: Contacts,
  verdict: Verdict,
): void {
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
  // Without the quiet end, the last broadcasts are still on their way.
  if (!history.calls.some(({ quiet }) => quiet)) return
  const runs = new Map(history.runs.map((run) => [run.id, run]))
  const broadcasts = callsOf(history, 'broadcast').filter(({ result }) => result === 'ok')
  for (const receiver of history.runs.filter(({ fate }) => fate === 'finished')) {
    const own = (op: string) => callsOf(history, op).filter(({ run }) => run === receiver.id)
    const topics = own('subscribed').map(({ key }) => key)
    const got = new Set(heard.get(receiver.id)?.map(({ from, n }) => `${from} ${n}`))
    const whyLost = (call: Call): string | undefined => {
      const sender = runs.get(call.run) as Run
      if (sender.fate !== 'left' && sender.fate !== 'finished' && !left.has(`${call.run} ${call.n}`))
        return 'its sender was killed'
      // Between two members that keep running, a fault only delays a broadcast.
      const delivery = { start: call.start, end: call.start + DELIVERY_MS }
      const changes = [sender.start, sender.stoppedAt, receiver.start]
      const hasChanged = assumptions.disconnected.some(
        (split) => overlap(split, delivery) && changes.some((at) => overlap(split, { start: at, end: at })),
      )
      if (!hasChanged) return undefined
      if (sender.fate === 'killed' && sender.stoppedAt < delivery.end) return 'its sender was killed'
      return contacts.whyApart(sender, receiver, delivery) ?? excuseFor(assumptions.starved, delivery)
    }
    const missing = broadcasts
      .filter(({ key, start }) => start > (receiver.readyAt ?? receiver.end) && topics.includes(key))
      .filter((call) => verdict.admits('broadcast', whyLost(call)) && !got.has(`${call.run} ${call.n}`))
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
function checkReached(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const heard = groupBy(callsOf(history, 'heard'), ({ from, n }) => `${from} ${n}`)
  for (const { id, result, value = '', n = 0, of = 0, start, end } of callsOf(history, 'reached')) {
    if (result !== 'ok') continue
    const hearers = heard.get(value)?.map(({ run }) => run) ?? []
    // A process can have the broadcast, and exit before its subscriber runs, or not have subscribed yet.
    const span = { start, end: end + DELIVERY_MS }
    const unsure = history.runs.filter(
      (run) =>
        !hearers.includes(run.id) &&
        overlap(run, span) &&
        (run.stoppedAt < span.end ||
          (run.readyAt ?? run.end) > start ||
          assumptions.during(span, ['pause', 'block']).length > 0),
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

/**
 * Whether a member has several answers to a query. Answers carry only a name, which a process can share with its
 * predecessor while the caller still lists that predecessor.
 */
function hasRepeatedAnswer(call: Call, history: History, contacts: Contacts): boolean {
  const { runs, topology } = history
  const caller = runs.find(({ id }) => id === call.run) as Run
  return [...groupBy(call.answers ?? [], ({ from }) => from).values()].some((answers) => {
    if (answers.length === 1) return false
    const responder = runs.findLast(({ id }) => answers.some(({ run }) => run === id))
    if (responder === undefined || new Set(answers.map(({ run }) => run)).size < answers.length) return true
    const predecessors = runs.filter(
      (run) =>
        podOf(topology, run.slot) === podOf(topology, responder.slot) &&
        run.stoppedAt < responder.start &&
        contacts.exitNoticedAt(caller, run) >= call.start,
    )
    return answers.length > 1 + predecessors.length
  })
}

/** A call is handled at most once, after it began, and its outcome is true. */
function checkCalls(history: History, contacts: Contacts, verdict: Verdict): void {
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
      hasRepeatedAnswer(call, history, contacts) ||
      (op !== 'query' && (by.length !== 1 || answers.length !== (op === 'charge' ? 0 : 1)))
    if (isWrong) fail(`got ${JSON.stringify(answers)}`)
  }
}

export function checkMessages(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const contacts = new Contacts(history, assumptions)
  checkBroadcasts(history, assumptions, contacts, verdict)
  checkReached(history, assumptions, verdict)
  checkCalls(history, contacts, verdict)
}
