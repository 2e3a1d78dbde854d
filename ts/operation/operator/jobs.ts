// Describes the jobs of `leadEach` in this member's replica, for the live page, the command line and the metrics.
import { compareNaturally } from '../../common/natural-order.js'
import { type JobCensus, takeCensus } from '../../coordination/lead-each/census.js'
import { WORKERS_NAMESPACE } from '../../coordination/lead-each/index.js'
import { LEADERS_NAMESPACE } from '../../coordination/leaders.js'
import { reservedStateOf } from '../../state/reserved.js'
import type { OperatedCluster } from '../operated.js'
import type { JobName, JobSummary } from './work-types.js'

function censusOf(cluster: OperatedCluster): JobCensus[] {
  return takeCensus({
    workers: reservedStateOf(cluster, WORKERS_NAMESPACE),
    leaders: reservedStateOf(cluster, LEADERS_NAMESPACE),
    liveMembers: cluster.members(),
  })
}

/** Finds one job, if it has a live worker. Throws `ERR_HEARSAY_STOPPED`. */
export function findJob(cluster: OperatedCluster, { name, namespace = '' }: JobName): JobCensus | undefined {
  return censusOf(cluster).find((job) => job.name === name && job.space === namespace)
}

export function summarizeJob({ space, name, keyCount, members, leaders }: JobCensus): JobSummary {
  const counts = new Map([...members].map((member) => [member, 0]))
  for (const member of leaders.values()) counts.set(member, (counts.get(member) ?? 0) + 1)
  return {
    name,
    ...(space === '' ? {} : { namespace: space }),
    keys: keyCount,
    unassigned: keyCount - leaders.size,
    workers: [...counts].sort(([a], [b]) => compareNaturally(a, b)).map(([name, keys]) => ({ name, keys })),
  }
}

/** Lists the jobs that have a live worker, in natural order. Throws `ERR_HEARSAY_STOPPED`. */
export function listJobs(cluster: OperatedCluster): JobSummary[] {
  return censusOf(cluster)
    .sort((a, b) => compareNaturally(a.space, b.space) || compareNaturally(a.name, b.name))
    .map(summarizeJob)
}
