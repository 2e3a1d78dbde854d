import { flagForShell } from '../../common/plain.js'

/** Returns the shell command that shows a roster, or that removes one of its members. */
export function rosterCommand(roster: string, change?: { remove: string }): string {
  const removal = change === undefined ? '' : ` ${flagForShell('remove', change.remove)}`
  return `hearsay ring ${flagForShell('roster', roster)}${removal}`
}
