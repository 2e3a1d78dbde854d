import { show } from '../../common/check.ts'
import type { ClusterRing } from '../../coordination/ring/index.ts'
import type { Roster, RosterMember } from '../../coordination/roster/index.ts'
import { rostersOf } from '../../coordination/roster/rosters.ts'
import type { RouteCall } from './call.ts'
import { HttpError } from './reply.ts'
import { parseFlagParameter, parseIntegerParameter, parseTagParameters } from './values.ts'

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

/** The answer of `/v1/rosters/NAME`. */
export interface RosterAnswer {
  readonly version: number
  readonly members: readonly RosterMember[]
  /** The owners of the parameter `key`, if it is given. */
  readonly owners?: readonly string[]
  /** The owners of `key` after the pending change, if there is one. */
  readonly nextOwners?: readonly string[] | undefined
}

/** Applies `use` to the roster that the path names, and describes that roster. */
function describeRoster(
  { cluster, rest }: RouteCall,
  use: (roster: Roster) => Promise<unknown> | Partial<RosterAnswer>,
): Promise<RosterAnswer> {
  return rostersOf(cluster).borrow(rest, async (roster) => {
    if (roster.version === 0) throw new HttpError(404, `no member has joined the roster ${show(rest)}`)
    const found = (await use(roster)) ?? {}
    return { version: roster.version, members: roster.members(), ...found }
  })
}

export function getRoster(call: RouteCall): Promise<RosterAnswer> {
  const key = call.query.get('key')
  const count = parseIntegerParameter(call.query, 'owners', 3, 1, 1_000)
  return describeRoster(call, (roster) =>
    key === null ? {} : { owners: roster.owners(key, count), nextOwners: roster.next?.owners(key, count) },
  )
}

export function changeRoster(call: RouteCall): Promise<RosterAnswer> {
  const { remove, forget } = call.body
  const name = remove ?? forget
  if (typeof name !== 'string' || (remove !== undefined && forget !== undefined))
    throw new HttpError(400, 'the body must have either "remove" or "forget", the name of a member')
  return describeRoster(call, (roster) => (remove === undefined ? roster.forget(name) : roster.remove(name)))
}
