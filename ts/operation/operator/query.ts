import { codeOf } from '../../common/errors.ts'
import { countMalformed } from '../../common/malformed.ts'
import { reasonOf, withReason } from '../../common/reasons.ts'
import { performance } from '../../common/timers.ts'
import type { HeldLock } from '../../coordination/lock.ts'
import { responsivenessOf } from '../../internals.ts'
import { INSPECT_TOPIC, OPERATOR_TOPIC } from '../../messages/topic.ts'
import type { OperatedCluster } from '../operated.ts'
import { unreplacedDeadMembers } from './dead-members.ts'
import { type AwaitedLock, type HeldLocks, LISTED_LOCKS_MAX, requestLocksNatively } from './locks.ts'
import { type Answers, isAnswer, isInspection, type OperatorRequest } from './shapes.ts'

/** One member's answer to a {@link OperatorRequest}, or the reason why there is none. */
export type OperatorAnswer<T> = { readonly from: string } & (
  | { readonly value: T; readonly afterMs: number }
  | { readonly problem: string }
)

const PROBLEM_NOT_QUERIED = 'counts as dead and was not queried; if it is only unreachable, it may hold locks'

/** These omit the member's name, because the command line and the live web page show it in front. */
const PROBLEMS = {
  'no-responder': 'does not answer operators: it may be starting or stopping',
  'no-answer-in-time': 'does not answer: its event loop is blocked',
  'malformed-answer': 'sent an answer that this version does not understand',
  'member-gone': 'left or died before it answered',
} as const

/** Stands in for the answer of a member that has none. */
interface MissingAnswer {
  readonly from: string
  readonly problem: string
}

const missingAnswer = (from: string, is: keyof typeof PROBLEMS): MissingAnswer =>
  withReason({ from, problem: PROBLEMS[is] }, { is })

/**
 * Sends an operator request to every live member, including this one. Yields the answers as they arrive, and
 * finally a problem for each member that did not answer.
 */
export async function* queryAllMembers<R extends OperatorRequest>(
  cluster: OperatedCluster,
  request: R,
  timeoutMs: number,
  signal?: AbortSignal,
): AsyncGenerator<OperatorAnswer<Answers[R['ask']]>, void, undefined> {
  const missing = new Set(cluster.members().map((member) => member.name))
  const began = performance.now()
  const topic = isInspection(request.ask) ? INSPECT_TOPIC : OPERATOR_TOPIC
  for await (const { from, value, error } of cluster.query(topic, request, { timeoutMs, signal })) {
    missing.delete(from)
    if (error === undefined) {
      if (isAnswer<R['ask']>(request.ask, value)) yield { from, value, afterMs: performance.now() - began }
      else {
        countMalformed(cluster)
        yield missingAnswer(from, 'malformed-answer')
      }
      continue
    }
    if (codeOf(error) === 'ERR_HEARSAY_CODEC') countMalformed(cluster)
    const reason = reasonOf(error)
    if (reason?.is === 'member-gone') yield missingAnswer(from, reason.is)
    else yield withReason({ from, problem: error.message }, reason)
  }
  for (const from of missing) yield missingAnswer(from, 'no-responder')
}

/** A lock with the name of the member that holds it. */
export interface ClusterLock extends HeldLock {
  readonly holder: string
}

/** A member whose answer is missing, and why. */
export interface SilentMember {
  readonly name: string
  readonly problem: string
}

/** Converts a missing answer, and keeps its reason for {@link queryNativeThreads}. */
export const toSilentMember = (answer: MissingAnswer): SilentMember =>
  withReason({ name: answer.from, problem: answer.problem }, reasonOf(answer))

interface CollectOptions {
  /** The members to wait for. Default: all. */
  awaited?: ReadonlySet<string>
  signal?: AbortSignal
}

/** Like {@link queryAllMembers}, but does not wait for members whose event loops are blocked. */
export async function* queryResponsiveMembers<R extends OperatorRequest>(
  cluster: OperatedCluster,
  request: R,
  timeoutMs: number,
  { awaited, signal }: CollectOptions = {},
): AsyncGenerator<OperatorAnswer<Answers[R['ask']]>, void, undefined> {
  const missing = new Set(awaited ?? cluster.members().map(({ name }) => name))
  for await (const answer of queryAllMembers(cluster, request, timeoutMs, signal)) {
    missing.delete(answer.from)
    const blocked = responsivenessOf(cluster).reports()
    yield 'problem' in answer && blocked.has(answer.from)
      ? missingAnswer(answer.from, 'no-answer-in-time')
      : answer
    if (missing.size <= blocked.size && [...missing].every((name) => blocked.has(name))) break
  }
  for (const from of missing) yield missingAnswer(from, 'no-answer-in-time')
}

/** Collects the results of {@link queryResponsiveMembers}. The answers are by member name. */
export async function collectAnswers<R extends OperatorRequest>(
  cluster: OperatedCluster,
  request: R,
  timeoutMs: number,
  options?: CollectOptions,
): Promise<{ answers: Map<string, Answers[R['ask']]>; silent: SilentMember[] }> {
  const answers = new Map<string, Answers[R['ask']]>()
  const silent: SilentMember[] = []
  for await (const answer of queryResponsiveMembers(cluster, request, timeoutMs, options)) {
    if ('value' in answer) answers.set(answer.from, answer.value)
    else silent.push(toSilentMember(answer))
  }
  return { answers, silent }
}

/**
 * Requests up to `max` locks from the native threads of members that have not listed them. The results are by
 * member name. The event loops of `blocked` members have not answered, and those of `failed` members have
 * answered with an error.
 */
export async function queryNativeThreads(
  cluster: OperatedCluster,
  silent: readonly SilentMember[],
  max: number,
): Promise<Record<'blocked' | 'failed', Map<string, HeldLocks>>> {
  const found = { blocked: new Map<string, HeldLocks>(), failed: new Map<string, HeldLocks>() }
  await Promise.all(
    silent.map(async (member) => {
      const reason = reasonOf(member)?.is
      if (reason === 'no-responder' || reason === 'malformed-answer') return
      const locks = await requestLocksNatively(cluster, member.name, max)
      if (locks !== undefined)
        found[reason === 'no-answer-in-time' ? 'blocked' : 'failed'].set(member.name, locks)
    }),
  )
  return found
}

/** The locks of the whole cluster, sorted by key. */
export interface ClusterLocks {
  readonly locks: ClusterLock[]
  /** The requests that wait for a lock, longest first within a key. Candidates for leadership are among them. */
  readonly waiting: (AwaitedLock & { readonly waiter: string })[]
  /** The numbers of locks and of waiting requests that members omitted from overlong answers. */
  more: number
  moreWaiting: number
  /** The members whose locks are listed although their event loops do not answer. */
  readonly blocked: string[]
  /** The members whose locks are unknown, because they are dead or did not answer. */
  readonly silent: SilentMember[]
}

/** Lists the locks that are held in the cluster, and the requests that wait for them. */
export async function queryLocks(cluster: OperatedCluster, timeoutMs: number): Promise<ClusterLocks> {
  const dead = unreplacedDeadMembers(cluster).map((name) => ({ name, problem: PROBLEM_NOT_QUERIED }))
  const { answers, silent } = await collectAnswers(cluster, { ask: 'locks' }, timeoutMs)
  const { blocked, failed } = await queryNativeThreads(cluster, silent, LISTED_LOCKS_MAX)
  const all: ClusterLocks = {
    locks: [],
    waiting: [],
    more: 0,
    moreWaiting: 0,
    blocked: [...blocked.keys()].sort(),
    silent: [...dead, ...silent.filter(({ name }) => !blocked.has(name) && !failed.has(name))],
  }
  for (const [member, { held, more, waiting = [], moreWaiting = 0 }] of [...answers, ...blocked, ...failed]) {
    for (const lock of held) all.locks.push({ ...lock, holder: member })
    for (const lock of waiting) all.waiting.push({ ...lock, waiter: member })
    all.more += more
    all.moreWaiting += moreWaiting
  }
  all.locks.sort((a, b) => (a.key < b.key ? -1 : 1))
  all.waiting.sort((a, b) => (a.key === b.key ? b.waitedMs - a.waitedMs : a.key < b.key ? -1 : 1))
  return all
}
