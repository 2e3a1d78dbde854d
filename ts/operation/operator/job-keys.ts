// Lists the keys of one job. The state names only the keys that have a leader, so the workers name the others.
import { compareNaturally } from '../../common/natural-order.ts'
import type { JobCensus } from '../../coordination/lead-each/census.ts'
import type { OperatedCluster } from '../operated.ts'
import { findJob, summarizeJob } from './jobs.ts'
import { collectAnswers } from './query.ts'
import type { JobDetails, JobKey, JobName } from './work-types.ts'

/** Queries all members for the keys without a leader, because a former worker can still hold one. */
async function queryUnassignedKeys(
  cluster: OperatedCluster,
  { space, name, leaders, namedKeys }: JobCensus,
  timeoutMs: number,
): Promise<JobKey[]> {
  const request = { ask: 'job', name, namespace: space } as const
  const { answers } = await collectAnswers(cluster, request, timeoutMs)
  const holders = new Map(
    [...answers].flatMap(([member, { stopping }]) => stopping.map((key) => [key, member] as const)),
  )
  return [...namedKeys.union(new Set([...answers.values()].flatMap(({ listed }) => listed)))]
    .filter((key) => !leaders.has(key))
    .map((key) => {
      const stoppingOn = holders.get(key)
      return { key, worker: null, ...(stoppingOn === undefined ? {} : { stoppingOn }) }
    })
}

/** Describes a job with all its keys. Resolves with undefined if `listJobs` lacks it. */
export async function describeJob(
  cluster: OperatedCluster,
  name: JobName,
  timeoutMs: number,
): Promise<JobDetails | undefined> {
  const job = findJob(cluster, name)
  if (job === undefined) return undefined
  const summary = summarizeJob(job)
  const unassigned = summary.unassigned === 0 ? [] : await queryUnassignedKeys(cluster, job, timeoutMs)
  const list = [...[...job.leaders].map(([key, worker]) => ({ key, worker })), ...unassigned]
  // Without seats, the count is that of the longest list, and the lists of the workers can differ.
  const keys = Math.max(summary.keys, list.length)
  return {
    ...summary,
    keys,
    unassigned: keys - job.leaders.size,
    list: list.sort((a, b) => compareNaturally(a.key, b.key)),
    unnamed: keys - list.length,
  }
}
