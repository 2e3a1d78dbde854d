// Removing a member that only seems dead can give both sides of a partition a quorum. These texts warn of that.
import type { Member } from '../common/member.ts'
import { quoteForShell } from '../common/plain.ts'
import type { Health, ProblemCode } from './health.ts'

/** The default phi at which a heartbeat is overdue. */
export const PHI_OVERDUE = 8

/** The problems whose `member` is a process that locks or updates wait for. */
const AWAITED_MEMBER_CODES: ReadonlySet<ProblemCode> = new Set([
  'no-lock-quorum',
  'updates-waiting',
  'state-incomplete',
])

interface ClusterView {
  health(): Health
  member(name: string): Member | undefined
  phi(name: string): number | null
  voters(): readonly { name: string | null; status: string }[]
}

/** The command for a remedy. Without `--yes`, it would fail in a script or in `kubectl exec`. */
export const forceLeaveCommand = (name: string): string => `hearsay force-leave --yes ${quoteForShell(name)}`

/** The last sentence of a remedy for a member whose exit is not known. */
export const forceLeaveAdvice = (name: string, process = 'its process'): string =>
  `Only if ${process} has stopped, because a lock can otherwise have two holders: ${forceLeaveCommand(name)}`

/** The end of a warning about a member that may be a voter. */
export const FORCE_LEAVE_RISK =
  'if it still runs, for example behind a partition, a lock can have two holders'

/** Returns a warning if `forceLeave(name)` would remove a voter that may still be running, and otherwise `null`. */
export function forceLeaveWarning(cluster: ClusterView, name: string): string | null {
  const [member, voters] = [cluster.member(name), cluster.voters()]
  const responds = member?.liveness === 'alive' && (cluster.phi(name) ?? 0) < PHI_OVERDUE
  const isSilentVoter = voters.some(
    (voter) => voter.name === name && (voter.status === 'dead' || (voter.status === 'alive' && !responds)),
  )
  // After a restart or before the first lock, this member does not know who votes.
  const knowsVoters = voters.length > 0
  const isDeadOrUnknown = member === undefined || member.liveness === 'dead'
  const mayVote = ({ code, member: subject, evidence }: Health['problems'][number]): boolean => {
    if (subject === name) return AWAITED_MEMBER_CODES.has(code) || (!knowsVoters && 'vanished' in evidence)
    const namesNoMember = subject === undefined
    return code === 'no-lock-quorum' && namesNoMember && !knowsVoters && isDeadOrUnknown
  }
  return isSilentVoter || cluster.health().problems.some(mayVote)
    ? `no member saw ${name} exit, and locks may depend on it: ${FORCE_LEAVE_RISK}`
    : null
}
