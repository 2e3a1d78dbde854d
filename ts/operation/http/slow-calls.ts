// The endpoint that lists the slow calls of all members.
import { exposedBy } from '../../state/exposed.ts'
import { SLOW_CALL_MS, type SlowCall } from '../../state/slow-calls.ts'
import { collectAnswers, type SilentMember } from '../operator/query.ts'
import type { RouteCall } from './call.ts'
import { parseIntegerParameter, parseTimeout } from './values.ts'

/** Upper limit of the query parameter `limit`. */
const LISTED_MAX = 1_000

/** A slow call with the member that made it. `key` is absent in a namespace that is not exposed. */
export type ClusterSlowCall = Omit<SlowCall, 'key'> & { readonly member: string; readonly key?: string }

interface Delay {
  readonly member: string
  calls: number
  /** The longest round trip from a caller to the member, if one takes at least 40 ms. */
  roundTripMs?: number
}

/** The answer of `/v1/slow`. */
export interface SlowCallsAnswer {
  /** Pending calls first, then the most recent. */
  readonly calls: ClusterSlowCall[]
  /** The number of further calls. */
  readonly more: number
  /** The members whose answers delayed the most calls, listed or not. */
  readonly delayedBy: Delay[]
  readonly thresholdMs: number
  readonly silent: SilentMember[]
}

const isPending = ({ outcome }: ClusterSlowCall): number => Number(outcome === 'pending')
const finishedAt = ({ at, durationMs }: ClusterSlowCall): number => at + durationMs

function sumDelays(all: readonly ClusterSlowCall[]): Delay[] {
  const delays = new Map<string, Delay>()
  for (const { waitedFor, calls, roundTripMs } of all.filter(({ reason }) => reason === 'answer')) {
    for (const [at, member] of waitedFor.entries()) {
      const delay = delays.getOrInsertComputed(member, (): Delay => ({ member, calls: 0 }))
      delay.calls += calls
      if (at === 0 && roundTripMs !== undefined)
        delay.roundTripMs = Math.max(roundTripMs, delay.roundTripMs ?? 0)
    }
  }
  return [...delays.values()].sort((a, b) => b.calls - a.calls)
}

export async function listSlowCalls({ cluster, query }: RouteCall): Promise<SlowCallsAnswer> {
  const limit = parseIntegerParameter(query, 'limit', 20, 1, LISTED_MAX)
  const { answers, silent } = await collectAnswers(cluster, { ask: 'slow' }, parseTimeout(query))
  const { namespaces } = exposedBy(cluster.state)
  const calls = [...answers].flatMap(([member, listed]) =>
    listed.map(({ key, ...call }): ClusterSlowCall => {
      const isVisible = call.namespace === undefined || namespaces.has(call.namespace)
      return { ...call, member, ...(isVisible ? { key } : {}) }
    }),
  )
  calls.sort((a, b) => isPending(b) - isPending(a) || finishedAt(b) - finishedAt(a))
  const more = Math.max(0, calls.length - limit)
  return {
    calls: calls.slice(0, limit),
    more,
    delayedBy: sumDelays(calls),
    thresholdMs: SLOW_CALL_MS,
    silent,
  }
}
