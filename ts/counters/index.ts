/**
 * Counters that every member adds to without waiting, also during a network partition.
 *
 * @packageDocumentation
 */

import { checkedCluster } from '../any-cluster.js'
import { argument, fitsUtf8, integer, object, only } from '../common/check.js'
import { HearsayError } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { epochMs } from '../common/timers.js'
import { ClusterCounters } from './counters.js'
import type { Counters, CountersCluster, CountersOptions } from './types.js'

export type { Counters, CountersCluster, CountersOptions } from './types.js'

const checkName = only<string>('a string of 1 to 55 bytes', (name) => name !== '' && fitsUtf8(name, 55))
const checkOptions = object({ ttlMs: integer(1, 31_536_000_000_000) })

const opened = new WeakMap<CountersCluster, Map<string, { set: Counters; ttlMs: number | undefined }>>()

/**
 * Opens a named set of counters. The same cluster and name return the same object. A name has 1 to 55 bytes.
 *
 * @throws `ERR_HEARSAY_OPTION` for a wrong option; `ERR_HEARSAY_ARGUMENT` for a wrong name, or if the set is open with another `ttlMs`.
 * @example
 * const views = counters(cluster, 'views')
 * views.add('page/42')
 * views.get('page/42')
 */
export function counters(cluster: CountersCluster, name: string, options: CountersOptions = {}): Counters {
  const { ttlMs } = checkOptions(options, '')
  const sets = getOrMake(opened, checkedCluster(cluster), () => new Map())
  const open = getOrMake(sets, argument(checkName, name, 'name'), () => ({
    set: new ClusterCounters(cluster, name, ttlMs, epochMs),
    ttlMs,
  }))
  if (ttlMs === undefined || ttlMs === open.ttlMs) return open.set
  throw new HearsayError(
    'ERR_HEARSAY_ARGUMENT',
    `these counters are open with a ttlMs of ${open.ttlMs}, got ${ttlMs}`,
  )
}
