// Describes the jobs of `leadEach` in this member's replica, for the live page, the command line and the metrics.
import type { Member } from '../../common/member.ts'
import { compareNaturally } from '../../common/natural-order.ts'
import { type JobCensus, takeCensus } from '../../coordination/lead-each/census.ts'
import { WORKERS_NAMESPACE } from '../../coordination/lead-each/index.ts'
import { LEADERS_NAMESPACE } from '../../coordination/leaders.ts'
import { reservedStateOf } from '../../state/reserved.ts'
import type { OperatedCluster } from '../operated.ts'
import { unreplacedDeadMembers } from './dead-members.ts'
import type { JobName, JobSummary } from './work-types.ts'

/** The members for which `health()` reports `member-dead`. */
function reportedDeadMembers(cluster: OperatedCluster): Member[] {
  const dead = cluster.members({ liveness: 'dead' })
  const reported = new Set(dead.length === 0 ? [] : unreplacedDeadMembers(cluster))
  return dead.filter(({ name }) => reported.has(name))
}

function censusOf(cluster: OperatedCluster): JobCensus[] {
  return takeCensus({
    workers: reservedStateOf(cluster, WORKERS_NAMESPACE),
    leaders: reservedStateOf(cluster, LEADERS_NAMESPACE),
    liveMembers: cluster.members(),
    deadMembers: reportedDeadMembers(cluster),
  })
}

/** Finds one job, if {@link listJobs} has it. Throws `ERR_HEARSAY_STOPPED`. */
export function findJob(cluster: OperatedCluster, { name, namespace = '' }: JobName): JobCensus | undefined {
  return censusOf(cluster).find((job) => job.name === name && job.space === namespace)
}

export function summarizeJob({
  space,
  name,
  keyCount,
  members,
  deadMembers,
  leaders,
}: JobCensus): JobSummary {
  const counts = new Map([...members].map((member) => [member, 0]))
  for (const member of leaders.values()) counts.set(member, (counts.get(member) ?? 0) + 1)
  return {
    name,
    ...(space === '' ? {} : { namespace: space }),
    keys: keyCount,
    unassigned: keyCount - leaders.size,
    workers: [...counts].sort(([a], [b]) => compareNaturally(a, b)).map(([name, keys]) => ({ name, keys })),
    ...(deadMembers.size === 0 ? {} : { deadWorkers: [...deadMembers].sort(compareNaturally) }),
  }
}

/** Lists the jobs with a worker that is live or reported as dead, in natural order. Throws `ERR_HEARSAY_STOPPED`. */
export function listJobs(cluster: OperatedCluster): JobSummary[] {
  return censusOf(cluster)
    .sort((a, b) => compareNaturally(a.space, b.space) || compareNaturally(a.name, b.name))
    .map(summarizeJob)
}
