import type { RosterRecord } from './record.js'

/** A member of a roster. */
export interface RosterMember {
  /** The member's option `name`. */
  name: string
  /** The weight that it last joined with. */
  weight: number
  /** The `zone` tag that it last joined with. */
  zone: string | null
  /** A `joining` member is only in `next.owners`, and a `leaving` member is not in `next.owners`. */
  status: 'joining' | 'active' | 'leaving'
  /** Whether the pending change waits for this member's `fill`. */
  filling: boolean
  /** Whether a process with this name is live, as far as the calling member knows. */
  live: boolean
}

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
