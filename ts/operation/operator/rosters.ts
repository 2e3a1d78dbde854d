// Describes the rosters in this member's replica, for the live page, the command line and the metrics.
import { attempt } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import { compareNaturally } from '../../common/natural-order.js'
import { HashRing } from '../../coordination/ring/index.js'
import { isMissing, listRosterMembers, type RosterMember } from '../../coordination/roster/members.js'
import { isRosterRecord, type RosterEntry, type RosterRecord } from '../../coordination/roster/record.js'
import { ROSTERS_NAMESPACE } from '../../coordination/roster/rosters.js'
import { reservedStateOf } from '../../state/reserved.js'
import type { OperatedCluster } from '../operated.js'

/** A member of a roster, with the fraction of all keys whose first owner it is. */
export interface SharingMember extends RosterMember {
  readonly share: number
  /** The share after the pending change, if there is one. */
  readonly nextShare?: number
}

/** One roster. All lists are in natural order. */
export interface RosterSummary {
  readonly name: string
  readonly version: number
  readonly members: readonly SharingMember[]
  /** The members that own data or are about to, but are not live. */
  readonly missing: readonly string[]
  /** The pending change. When it waits for no member's `fill`, it waits for a quorum to record its completion. */
  readonly change: { readonly waitsFor: readonly string[] } | null
}

interface Shares {
  readonly version: number
  readonly current: ReadonlyMap<string, number>
  readonly next: ReadonlyMap<string, number> | undefined
}

/** The last shares of each roster, by cluster, because a ring can have a million points. */
const knownShares = new WeakMap<object, Map<string, Shares>>()

function sharesIn(entries: readonly RosterEntry[]): Map<string, number> {
  return new Map(new HashRing(entries.map(({ name, weight }) => ({ name, weight }))).shares())
}

function sharesOf(cluster: object, roster: string, { version, current, next }: RosterRecord): Shares {
  const known = getOrMake(knownShares, cluster, () => new Map<string, Shares>())
  if (known.get(roster)?.version !== version) known.delete(roster)
  return getOrMake(known, roster, () => ({
    version,
    current: sharesIn(current),
    next: next && sharesIn(next),
  }))
}

function summarize(name: string, listed: RosterMember[], { version, current, next }: Shares): RosterSummary {
  const members = listed
    .sort((a, b) => compareNaturally(a.name, b.name))
    .map((member) => ({
      ...member,
      share: current.get(member.name) ?? 0,
      ...(next && { nextShare: next.get(member.name) ?? 0 }),
    }))
  const namesOf = (some: RosterMember[]): string[] => some.map((member) => member.name)
  const change = next === undefined ? null : { waitsFor: namesOf(members.filter(({ filling }) => filling)) }
  return { name, version, members, missing: namesOf(members.filter(isMissing)), change }
}

/**
 * Lists the rosters of the cluster by name, without opening one. A malformed roster is omitted: the members that
 * use it report it. Throws `ERR_HEARSAY_STOPPED`.
 */
export function listRosters(cluster: OperatedCluster): RosterSummary[] {
  const state = reservedStateOf(cluster, ROSTERS_NAMESPACE)
  const read = (key: string): unknown => attempt(() => state.get(key))
  // A record has the key `NAME\0`, and the report of a finished copy the key `NAME\0MEMBER`.
  const keys = state.keys().filter((key) => key.indexOf('\0') === key.length - 1)
  const live = new Set(keys.length === 0 ? [] : cluster.members().map(({ name }) => name))
  const rosters = keys.flatMap((key) => {
    const [name, record] = [key.slice(0, -1), read(key)]
    if (!isRosterRecord(record)) return []
    const planned = record.next?.map((entry) => entry.name) ?? []
    const unfilled = new Set(planned.filter((member) => read(key + member) !== record.version))
    return summarize(name, listRosterMembers(record, unfilled, live), sharesOf(cluster, name, record))
  })
  return rosters.sort((a, b) => compareNaturally(a.name, b.name))
}
