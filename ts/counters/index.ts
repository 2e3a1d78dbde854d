/**
 * Counters that every member adds to without waiting, also during a network partition.
 *
 * @packageDocumentation
 */

import { checkedCluster } from '../any-cluster.ts'
import type { Cluster } from '../cluster.ts'
import { argument, boolean, fitsUtf8, integer, object, only } from '../common/check.ts'
import { HearsayError } from '../common/errors.ts'
import { perProcess } from '../common/per-process.ts'
import { epochMs } from '../common/timers.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { exposedBy, setExposed } from '../state/exposed.ts'
import { ClusterCounters } from './counters.ts'
import type { Counters, CountersCluster, CountersOptions } from './types.ts'

export type { Counters, CountersCluster, CountersOptions } from './types.ts'

const checkName = only<string>('a string of 1 to 55 bytes', (name) => name !== '' && fitsUtf8(name, 55))
const checkOptions = object({ expose: boolean, ttlMs: integer(1, TTL_MAX_MS) })

const openSets = perProcess(
  'open counters',
  () => new WeakMap<CountersCluster, Map<string, { set: Counters; ttlMs: number | undefined }>>(),
)

/**
 * Opens a named set of distributed counters, which stay available during a network partition.
 *
 * The same cluster and name (1 to 55 bytes) return the same object.
 *
 * They are stored in the namespace `counters/NAME`, which can have a quota. While that or the state is full,
 * additions are buffered and `health()` reports `counters-stalled`.
 *
 * @throws `ERR_HEARSAY_OPTION`, or `ERR_HEARSAY_ARGUMENT` if the name is invalid or the set is open with a
 * different `ttlMs`.
 * @example
 * ```ts
 * import { counters } from 'hearsay/counters'
 *
 * const views = counters(cluster, 'views')
 * views.add('page/42')
 * views.get('page/42')
 * ```
 */
export function counters(cluster: CountersCluster, name: string, options: CountersOptions = {}): Counters {
  const { expose, ttlMs } = checkOptions(options, '')
  const sets = openSets.getOrInsertComputed(checkedCluster(cluster), () => new Map())
  const open = sets.getOrInsertComputed(argument(checkName, name, 'name'), () => ({
    set: new ClusterCounters(cluster, name, ttlMs, epochMs),
    ttlMs,
  }))
  if (ttlMs === undefined || ttlMs === open.ttlMs) {
    setExposed(exposedBy((cluster as Cluster).state).counters, name, open.set, expose)
    return open.set
  }
  throw new HearsayError(
    'ERR_HEARSAY_ARGUMENT',
    `these counters are already open with a ttlMs of ${open.ttlMs}, got ${ttlMs}`,
  )
}
