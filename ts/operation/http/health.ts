import type { Health, Problem, ProblemCode } from '../../health/health.ts'
import type { OperatedCluster } from '../operated.ts'

/** The problems that stop a member or the locks, or endanger data, worst first. */
const CRITICAL: readonly ProblemCode[] = [
  'not-running',
  'stuck',
  'no-lock-quorum',
  'lock-groups-merged',
  'exit-refuted',
]
/** The warnings under which calls fail or hang, worst first. They follow the errors. */
const URGENT: readonly ProblemCode[] = [
  'locks-not-bootstrapped',
  'updates-waiting',
  'update-value-missing',
  'member-blocked',
  'member-unreachable',
  'writes-refused',
  'quota-reached',
  'messages-lost',
  'member-dead',
]

function rank({ code, severity }: Problem): number {
  if (CRITICAL.includes(code)) return CRITICAL.indexOf(code)
  if (severity === 'error') return CRITICAL.length
  return CRITICAL.length + 1 + (URGENT.includes(code) ? URGENT.indexOf(code) : URGENT.length)
}

/** Returns the health of a member, with the worst problem first. */
export function rankedHealth(cluster: OperatedCluster): Health {
  const health = cluster.health()
  return { ...health, problems: health.problems.toSorted((a, b) => rank(a) - rank(b)) }
}
