import { show } from '../../common/check.ts'
import { describeJob } from '../operator/job-keys.ts'
import type { JobDetails } from '../operator/work-types.ts'
import type { RouteCall } from './call.ts'
import { HttpError } from './reply.ts'
import { parseTimeout } from './values.ts'

/** Answers `/v1/jobs/NAME`. */
export async function getJob({ cluster, query, rest: name }: RouteCall): Promise<JobDetails> {
  const namespace = query.get('namespace') || undefined
  const job = await describeJob(cluster, { name, namespace }, parseTimeout(query))
  if (job !== undefined) return job
  const where = namespace === undefined ? '' : ` in the namespace ${show(namespace)}`
  throw new HttpError(404, `no live member works for the job ${show(name)}${where}`)
}
