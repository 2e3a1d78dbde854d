import { flagForShell } from '../../common/plain.ts'
import { isMissing } from './members.ts'
import type { RosterMember } from './types.ts'

/** Returns the shell command that shows a roster, or that removes one of its members. */
export function rosterCommand(roster: string, change?: { remove: string }): string {
  const removal = change === undefined ? '' : ` ${flagForShell('remove', change.remove)}`
  return `hearsay ring ${flagForShell('roster', roster)}${removal}`
}

/** Returns the shell command that removes the first missing member, if any. The last member cannot be removed. */
export function removalCommand(roster: string, members: readonly RosterMember[]): string | undefined {
  const missing = members.find(isMissing)
  const canRemove = members.filter(({ status }) => status !== 'leaving').length > 1
  return missing !== undefined && canRemove ? rosterCommand(roster, { remove: missing.name }) : undefined
}
