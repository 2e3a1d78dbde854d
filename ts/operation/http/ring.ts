import type { ClusterRing } from '../../coordination/ring.js'
import type { RouteCall } from './call.js'
import { parseFlagParameter, parseIntegerParameter, parseTagParameters } from './values.js'

/** The query parameters that hold the options of a ring. */
export const RING_PARAMETERS: readonly string[] = ['virtualNodes', 'weightTag', 'zoneAware', 'tag']

/** The answer of `/v1/ring`. */
export interface RingShares {
  /** The fraction of all keys that each member owns, sorted by name. */
  readonly shares: readonly { readonly name: string; readonly share: number }[]
  readonly members: number
  readonly version: string
}

/** Reads from the ring that the request describes, and adds its size and version. */
function readRing<T>(
  { cluster, query }: RouteCall,
  read: (ring: ClusterRing) => T,
): T & { members: number; version: string } {
  const weightTag = query.get('weightTag')
  const ring = cluster.ring({
    virtualNodes: parseIntegerParameter(query, 'virtualNodes', 100, 1, 65_536),
    zoneAware: parseFlagParameter(query, 'zoneAware'),
    filter: { tags: parseTagParameters(query) },
    ...(weightTag === null ? {} : { weightTag }),
  })
  try {
    return { ...read(ring), members: ring.size, version: ring.version }
  } finally {
    ring.close()
  }
}

export function getRingOwners(call: RouteCall): object {
  const count = parseIntegerParameter(call.query, 'owners', 3, 1, 1_000)
  return readRing(call, (ring) => ({ key: call.rest, owners: ring.owners(call.rest, count) }))
}

export function getRingShares(call: RouteCall): RingShares {
  return readRing(call, (ring) => ({ shares: ring.shares().map(([name, share]) => ({ name, share })) }))
}
