// The endpoint that lists the slow calls of all members.
import { exposedBy } from '../../state/exposed.js'
import { SLOW_CALL_MS, type SlowCall } from '../../state/slow-calls.js'
import { collectAnswers, type SilentMember } from '../operator/query.js'
import type { RouteCall } from './call.js'
import { parseIntegerParameter, parseTimeout } from './values.js'

/** Upper limit of the query parameter `limit`. */
const LISTED_MAX = 1_000

/** A slow call with the member that made it. `key` is absent in a namespace that is not exposed. */
export type ClusterSlowCall = Omit<SlowCall, 'key'> & { readonly member: string; readonly key?: string }

/** The answer of `/v1/slow`. */
export interface SlowCallsAnswer {
  /** Pending calls first, then the most recent. */
  readonly calls: ClusterSlowCall[]
  /** The number of further calls. */
  readonly more: number
  readonly thresholdMs: number
  readonly silent: SilentMember[]
}

const isPending = ({ outcome }: ClusterSlowCall): number => Number(outcome === 'pending')
const finishedAt = ({ at, durationMs }: ClusterSlowCall): number => at + durationMs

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
  return { calls: calls.slice(0, limit), more, thresholdMs: SLOW_CALL_MS, silent }
}
