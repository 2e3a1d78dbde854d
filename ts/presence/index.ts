/**
 * Who is online, in which room, with how many tabs, on all servers of a cluster together.
 *
 * @packageDocumentation
 */

import { checkedCluster } from '../any-cluster.js'
import { Clock } from '../cache/clock.js'
import { integer, object } from '../common/check.js'
import { VIEWS } from '../common/codec.js'
import { HearsayError } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { ClusterPresence } from './presence.js'
import type { Presence, PresenceCluster, PresenceOptions } from './types.js'

export type { Changes, Person, Presence, PresenceCluster, PresenceOptions, Tab } from './types.js'

const check = object({ graceMs: integer(0, 86_400_000) })
const DEFAULT_GRACE_MS = 5_000

const opened = new WeakMap<PresenceCluster, { presence: Presence; graceMs: number }>()

/**
 * Who is in which room, on all servers together: the same object for the same cluster. Each server says who is connected to it, and all hold
 * the whole list. Throws `ERR_HEARSAY_OPTION`, and `ERR_HEARSAY_ARGUMENT` if it was opened with another `graceMs` before.
 */
export function presence<M = unknown>(cluster: PresenceCluster, options: PresenceOptions = {}): Presence<M> {
  const { graceMs } = check(options, '')
  const held = getOrMake(opened, checkedCluster(cluster), () => {
    const space = cluster.namespace('presence', { codec: VIEWS })
    const grace = graceMs ?? DEFAULT_GRACE_MS
    return { presence: new ClusterPresence(cluster, space, new Clock(), grace), graceMs: grace }
  })
  if (graceMs !== undefined && graceMs !== held.graceMs) {
    const message = `presence is open with a graceMs of ${held.graceMs} already, got ${graceMs}`
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', message)
  }
  return held.presence as Presence<M>
}
