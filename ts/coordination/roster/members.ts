import type { RosterRecord } from './record.ts'
import type { RosterMember } from './types.ts'

/** Lists the members of a roster by name. `unfilled` has those whose copy the pending change waits for. */
export function listRosterMembers(
  { current, next = current }: RosterRecord,
  unfilled: ReadonlySet<string>,
  live: ReadonlySet<string>,
): RosterMember[] {
  const owners = new Set(current.filter(({ directory }) => directory !== null).map(({ name }) => name))
  const remaining = new Set(next.map(({ name }) => name))
  const newest = new Map([...current, ...next].map((entry) => [entry.name, entry]))
  return [...newest.values()]
    .sort((a, b) => (a.name < b.name ? -1 : 1))
    .map(({ name, weight, zone }) => ({
      name,
      weight,
      zone,
      status: !remaining.has(name) ? 'leaving' : owners.has(name) ? 'active' : 'joining',
      filling: unfilled.has(name),
      live: live.has(name),
    }))
}

/** Whether a member owns data or is about to, but is not live. */
export const isMissing = ({ live, status }: RosterMember): boolean => !live && status !== 'leaving'
