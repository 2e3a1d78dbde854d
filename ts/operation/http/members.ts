import type { Member } from '../../common/member.js'
import type { Health } from '../../health/health.js'
import type { Operated } from '../operated.js'

/** `health()` names at most this many dead members. */
const DEAD_NAMED_MAX = 64

/** A member as `/v1/members` shows it. */
export interface ShownMember extends Member {
  /** Null if it is not measured, and for dead members. */
  readonly phi: number | null
  /** Set for a dead member that another member has replaced. */
  readonly replaced?: true
}

/** Adds `phi` and `replaced` to each member. */
export function showMembers(cluster: Operated, members: readonly Member[], known?: Health): ShownMember[] {
  const health = members.some(({ liveness }) => liveness === 'dead') ? (known ?? cluster.health()) : undefined
  const problems = health?.problems ?? []
  const missing = new Set(problems.filter(({ code }) => code === 'member-dead').map(({ member }) => member))
  const namesAll = missing.size < DEAD_NAMED_MAX && !problems.some(({ code }) => code === 'not-running')
  return members.map((member) => {
    const phi = cluster.phi(member.name)
    const isReplaced = member.liveness === 'dead' && namesAll && !missing.has(member.name)
    return {
      ...member,
      phi: phi === Number.POSITIVE_INFINITY ? null : phi,
      ...(isReplaced ? { replaced: true } : {}),
    }
  })
}
