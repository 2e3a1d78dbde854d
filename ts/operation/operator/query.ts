import { codeOf } from '../../common/errors.js'
import { countMalformed } from '../../common/malformed.js'
import { performance } from '../../common/timers.js'
import type { HeldLock } from '../../coordination/lock.js'
import { OPERATOR_TOPIC } from '../../messages/topic.js'
import type { OperatedCluster } from '../operated.js'
import { type Answers, isAnswer, type OperatorRequest } from './shapes.js'

/** One member's answer to a {@link OperatorRequest}, or the reason why there is none. */
export type OperatorAnswer<T> = { readonly from: string } & (
  | { readonly value: T; readonly afterMs: number }
  | { readonly problem: string }
)

/** Reported for a member that was not queried, because its release cannot answer operator requests. */
const PROBLEM_TOO_OLD = 'does not answer operators: its version is older'
const PROBLEM_NOT_QUERIED = 'counts as dead and was not queried; if it is only unreachable, it may hold locks'
const PROBLEM_MALFORMED_ANSWER = 'sent an answer that this version does not understand'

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
  for await (const { from, value, error } of cluster.query(OPERATOR_TOPIC, request, { timeoutMs, signal })) {
    missing.delete(from)
    if (error === undefined) {
      if (isAnswer<R['ask']>(request.ask, value)) yield { from, value, afterMs: performance.now() - began }
      else {
        countMalformed(cluster)
        yield { from, problem: PROBLEM_MALFORMED_ANSWER }
      }
      continue
    }
    if (codeOf(error) === 'ERR_HEARSAY_CODEC') countMalformed(cluster)
    // Strip the member's name from the message, because the command line and the live web page already show
    // it in front.
    const { message } = error
    yield { from, problem: message.startsWith(`${from} `) ? message.slice(from.length + 1) : message }
  }
  for (const from of missing) yield { from, problem: PROBLEM_TOO_OLD }
}

/** A lock with the name of the member that holds it. */
export interface ClusterLock extends HeldLock {
  readonly holder: string
}

/**
 * The names of dead members that no other member has replaced. They may be running on the other side of a
 * partition.
 */
export function unreplacedDeadMembers(cluster: OperatedCluster): string[] {
  const lost = cluster.health().problems.filter(({ code }) => code === 'member-dead')
  return lost.flatMap(({ member }) => member ?? []).sort()
}

/**
 * Lists the locks that are held in the cluster, sorted by key. `more` counts the locks that members omitted
 * from overlong answers. `silent` lists the members whose locks are unknown, because they are dead or did not
 * answer.
 */
export async function queryLocks(
  cluster: OperatedCluster,
  timeoutMs: number,
): Promise<{ locks: ClusterLock[]; more: number; silent: { name: string; problem: string }[] }> {
  const locks: ClusterLock[] = []
  const silent: { name: string; problem: string }[] = []
  let more = 0
  for (const name of unreplacedDeadMembers(cluster)) silent.push({ name, problem: PROBLEM_NOT_QUERIED })
  for await (const answer of queryAllMembers(cluster, { ask: 'locks' }, timeoutMs)) {
    if ('value' in answer) {
      for (const lock of answer.value.held) locks.push({ ...lock, holder: answer.from })
      more += answer.value.more
    } else silent.push({ name: answer.from, problem: answer.problem })
  }
  locks.sort((a, b) => (a.key < b.key ? -1 : 1))
  return { locks, more, silent }
}
