import { show } from '../common/check.ts'
import { plain } from '../common/plain.ts'
import { removalCommand } from '../coordination/roster/command.ts'
import type { RosterSummary, SharingMember } from '../operation/operator/work-types.ts'
import { CommandFailed } from './args.ts'
import type { Command } from './command.ts'
import { type Cell, paint, percent, table } from './text.ts'

function memberRow({ name, zone, weight, share, nextShare, status, filling, live }: SharingMember): Cell[] {
  return [
    plain(name),
    plain(zone ?? ''),
    String(weight),
    percent(share),
    ...(nextShare === undefined ? [] : [percent(nextShare)]),
    filling && live ? `${status}, filling` : status,
    live ? 'yes' : ['no', 'bad'],
  ]
}

function describeChange({ change, missing }: RosterSummary): string {
  if (change === null) return 'No change is pending.'
  const names = change.waitsFor.map((name) => plain(name) + (missing.includes(name) ? ' (missing)' : ''))
  return `A change is pending, and waits for ${names.join(', ') || 'a quorum to complete it'}.`
}

function formatRoster(roster: RosterSummary, colour: boolean): string {
  const { name, members, missing, change } = roster
  const headings = [
    'MEMBER',
    'ZONE',
    'WEIGHT',
    'SHARE',
    ...(change === null ? [] : ['NEXT SHARE']),
    'STATUS',
    'LIVE',
  ]
  return [
    `${paint(`Roster ${plain(name)}`, 'strong', colour)}\n`,
    table(headings, members.map(memberRow), colour),
    missing.length === 0 ? '' : `${paint(`Missing: ${plain(missing.join(', '))}`, 'bad', colour)}\n`,
    `${paint(describeChange(roster), change === null ? undefined : 'warn', colour)}\n`,
  ].join('')
}

/** Only members that have opened a roster report this remedy in their health, and `force-leave` does not change a roster. */
function remedyForMissing({ name, members, missing }: RosterSummary): string {
  if (missing.length === 0) return ''
  const command = removalCommand(name, members)
  const removal = command === undefined ? '' : ` To remove a member that will not come back: ${command}`
  return `Restart each missing member under its name.${removal}\n`
}

export const rosters: Command = {
  name: 'rosters',
  usage: '[NAME]',
  summary: 'shows the members of each roster, their shares, and whom a pending change waits for',
  details: [
    'Any member can answer, also one that has opened no roster. SHARE counts the keys whose first owner is the member.',
    'To remove a member that will not come back, or to see the owners of a key, use hearsay ring --roster NAME.',
  ].join('\n'),
  arguments: [0, 1],
  async run({ client, words: [wanted], json, colour, output }) {
    const all = await client.request<{ rosters: RosterSummary[] }>('v1/rosters')
    const found = all.rosters.filter(({ name }) => name === (wanted ?? name))
    if (wanted !== undefined && found.length === 0)
      throw new CommandFailed(`no member has joined the roster ${show(wanted)}`)
    const text = found.map((roster) => formatRoster(roster, colour)).join('\n')
    output({ rosters: found }, text || 'No member has joined a roster.\n')
    // Use stderr, because stdout may be piped to another program.
    if (!json) process.stderr.write(found.map(remedyForMissing).join(''))
  },
}
