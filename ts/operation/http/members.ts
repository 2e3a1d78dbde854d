import type { Member } from '../../common/member.ts'
import type { Health } from '../../health/health.ts'
import { responsivenessOf } from '../../internals.ts'
import type { OperatedCluster } from '../operated.ts'

/** Maximum dead members that `health()` reports by name. A list of this length may be incomplete. */
const REPORTED_DEAD_MEMBERS_MAX = 64

/** A member as `/v1/members` shows it. */
export interface DescribedMember extends Member {
  /**
   * The failure detector's suspicion level. Null for a dead member, and for one whose heartbeats are not
   * monitored.
   */
  readonly phi: number | null
  /** Set for a dead member that another member has replaced. */
  readonly replaced?: true
  /** Set for a member that has reported that its event loop is blocked. */
  readonly blocked?: true
}

/**
 * Lists the members with their suspicion level (`phi`) and whether a new process has replaced them. A dead
 * member counts as replaced if `health()` no longer reports it as a problem.
 */
export function describeMembers(
  cluster: OperatedCluster,
  members: readonly Member[],
  known?: Health,
): DescribedMember[] {
  const health = members.some(({ liveness }) => liveness === 'dead') ? (known ?? cluster.health()) : undefined
  const problems = health?.problems ?? []
  const missing = new Set(problems.filter(({ code }) => code === 'member-dead').map(({ member }) => member))
  const namesAll =
    missing.size < REPORTED_DEAD_MEMBERS_MAX && !problems.some(({ code }) => code === 'not-running')
  const blocked = responsivenessOf(cluster).reports()
  return members.map((member) => {
    const phi = cluster.phi(member.name)
    const isReplaced = member.liveness === 'dead' && namesAll && !missing.has(member.name)
    return {
      ...member,
      phi: phi === Number.POSITIVE_INFINITY ? null : phi,
      ...(isReplaced ? { replaced: true } : {}),
      ...(blocked.has(member.name) ? { blocked: true } : {}),
    }
  })
}
