// Describes the rosters in this member's replica, for the live page, the command line and the metrics.
import { attempt } from '../../common/errors.ts'
import { compareNaturally } from '../../common/natural-order.ts'
import { HashRing } from '../../coordination/ring/index.ts'
import { removalCommand } from '../../coordination/roster/command.ts'
import { isMissing, listRosterMembers } from '../../coordination/roster/members.ts'
import { isRosterRecord, type RosterEntry, type RosterRecord } from '../../coordination/roster/record.ts'
import { ROSTERS_NAMESPACE } from '../../coordination/roster/rosters.ts'
import type { RosterMember } from '../../coordination/roster/types.ts'
import { reservedStateOf } from '../../state/reserved.ts'
import type { OperatedCluster } from '../operated.ts'
import type { RosterSummary } from './work-types.ts'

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
  const known = knownShares.getOrInsertComputed(cluster, () => new Map<string, Shares>())
  if (known.get(roster)?.version !== version) known.delete(roster)
  return known.getOrInsertComputed(roster, () => ({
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
  const removeCommand = removalCommand(name, members)
  const missing = namesOf(members.filter(isMissing))
  return { name, version, members, missing, ...(removeCommand && { removeCommand }), change }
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
