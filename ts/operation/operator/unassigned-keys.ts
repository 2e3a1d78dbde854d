import { listedKeys } from '../../coordination/lead-each/lists.ts'
import { internalsOf } from '../../internals.ts'
import type { OperatedCluster } from '../operated.ts'
import { valueBytesMaxOf } from '../value-limit.ts'
import { findJob } from './jobs.ts'
import type { JobName } from './work-types.ts'

/** What one member knows about the keys of a job that have no leader. */
export interface UnassignedKeys {
  /** Those in its own list, as many as fit in an answer. */
  readonly listed: string[]
  /** Those whose locks it still holds, because their functions have not returned after the abort. */
  readonly stopping: string[]
}

/** Answers another member's request for the keys without a leader. */
export function listUnassignedKeys(cluster: OperatedCluster, job: JobName): UnassignedKeys {
  const { name, namespace = '' } = job
  const { locks } = internalsOf(cluster)
  const own = locks === undefined ? [] : listedKeys(locks, namespace, name)
  const held = (locks?.list(Number.POSITIVE_INFINITY).held ?? [])
    .filter((lock) => lock.leads && (lock.namespace ?? '') === namespace && lock.key.startsWith(`${name}/`))
    .map(({ key }) => key.slice(name.length + 1))
  const leaders = own.length + held.length === 0 ? undefined : findJob(cluster, job)?.leaders
  let room = valueBytesMaxOf(cluster) - JSON.stringify({ listed: [], stopping: [] }).length
  const isWanted = (key: string): boolean => {
    if (leaders?.has(key)) return false
    room -= Buffer.byteLength(JSON.stringify(key)) + 1
    return room >= 0
  }
  return { stopping: held.filter(isWanted), listed: own.filter(isWanted) }
}
