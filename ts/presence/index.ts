/**
 * Presence: who is online in each room, across all servers.
 *
 * @packageDocumentation
 */

import { checkedCluster } from '../any-cluster.ts'
import { integer, object, wrong } from '../common/check.ts'
import { Clock } from '../common/clock.ts'
import { ZERO_COPY_CODEC } from '../common/codec.ts'
import { HearsayError } from '../common/errors.ts'
import { perProcess } from '../common/per-process.ts'
import { internalsOf } from '../internals.ts'
import { ClusterPresence } from './presence.ts'
import type { Presence, PresenceCluster, PresenceOptions } from './types.ts'

export type { Changes, Person, Presence, PresenceCluster, PresenceOptions, Tab } from './types.ts'

/** With a lower `limits.valueBytesMax`, the entries of a busy server would not reach the others. */
const VALUE_BYTES_MIN = 65_536

const checkOptions = object({ graceMs: integer(0, 86_400_000) })
const DEFAULT_GRACE_MS = 5_000

const openTrackers = perProcess(
  'open presence',
  () => new WeakMap<PresenceCluster, { presence: Presence; graceMs: number }>(),
)

/**
 * Opens the cluster's presence tracker, which lists who is online in each room across all servers.
 *
 * Every server holds the complete lists in memory. The same cluster returns the same object. After the member
 * stops, the lists have only this server's people.
 *
 * @throws `ERR_HEARSAY_OPTION`, also if `limits.valueBytesMax` is below 64 KiB, or `ERR_HEARSAY_ARGUMENT` if it is
 * already open with a different `graceMs`.
 * @example
 * ```ts
 * import { presence } from 'hearsay/presence'
 *
 * const online = presence<{ name: string }>(cluster)
 * online.add('room:42', 'user:7', { name: 'Ada' })
 * const names = online.list('room:42').map((person) => person.meta?.name)
 * ```
 */
export function presence<M = unknown>(cluster: PresenceCluster, options: PresenceOptions = {}): Presence<M> {
  const { graceMs } = checkOptions(options, '')
  const held = openTrackers.getOrInsertComputed(checkedCluster(cluster), () => {
    const { valueBytesMax = VALUE_BYTES_MIN } = internalsOf(cluster)
    if (valueBytesMax < VALUE_BYTES_MIN)
      throw wrong('limits.valueBytesMax', `at least ${VALUE_BYTES_MIN} for presence`, valueBytesMax)
    const space = cluster.namespace('presence', { codec: ZERO_COPY_CODEC })
    const grace = graceMs ?? DEFAULT_GRACE_MS
    return { presence: new ClusterPresence(cluster, space, new Clock(), grace), graceMs: grace }
  })
  if (graceMs !== undefined && graceMs !== held.graceMs) {
    const message = `presence is already open with a graceMs of ${held.graceMs}, got ${graceMs}`
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', message)
  }
  return held.presence as Presence<M>
}
