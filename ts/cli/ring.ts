import { plain } from '../common/plain.ts'
import type { RingShares, RosterAnswer } from '../operation/http/ring.ts'
import { CommandFailed, tagQueryParameters, UsageError } from './args.ts'
import { pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { percent, table } from './text.ts'

type Query = [string, string][]

/** The length of the bar of the largest share, in characters. */
const BAR_WIDTH = 30

async function printOwners(context: Context, key: string, ringQuery: Query): Promise<void> {
  const { client, args, json, colour, print, printJson } = context
  const query: Query = [['owners', String(args.whole('owners', 3, 1, 1_000))], ...ringQuery]
  const found = await client.request<{ owners: string[] }>(pathWithSegment('v1/ring/', key), { query })
  if (json) return printJson(found)
  if (found.owners.length === 0) throw new CommandFailed('no member is in this ring')
  const rows = found.owners.map((name, at) => [String(at + 1), plain(name)])
  print(table(['', 'OWNER'], rows, colour))
}

async function printShares({ client, json, colour, print, printJson }: Context, query: Query): Promise<void> {
  const found = await client.request<RingShares>('v1/ring', { query })
  if (json) return printJson(found)
  if (found.shares.length === 0) throw new CommandFailed('no member is in this ring')
  const largest = Math.max(...found.shares.map(({ share }) => share))
  const rows = found.shares.map(({ name, share }) => [
    plain(name),
    percent(share),
    '█'.repeat(Math.round((share / largest) * BAR_WIDTH)),
  ])
  print(table(['MEMBER', 'PRIMARY SHARE', ''], rows, colour))
}

/** Sends the request that the options describe: a change, or a read with an optional key. */
function requestRoster({ client, args, words }: Context, roster: string): Promise<RosterAnswer> {
  const hasRingOption =
    (args.text('virtual-nodes') ?? args.text('weight-tag') ?? args.texts('tag')[0]) !== undefined
  if (hasRingOption || args.flag('zone-aware'))
    throw new UsageError('--roster takes none of --virtual-nodes, --weight-tag, --zone-aware and --tag')
  const path = pathWithSegment('v1/rosters/', roster)
  const [key, remove, forget] = [words[0], args.text('remove'), args.text('forget')]
  if ([key, remove, forget].filter((given) => given !== undefined).length > 1)
    throw new UsageError('pass only one of KEY, --remove and --forget')
  if ((remove ?? forget) !== undefined)
    return client.request(path, { method: 'POST', body: { remove, forget } })
  const query: Query = [['owners', String(args.whole('owners', 3, 1, 1_000))]]
  if (key !== undefined) query.push(['key', key])
  return client.request(path, { query })
}

async function printRoster(context: Context, roster: string): Promise<void> {
  const { json, colour, print, printJson } = context
  const found = await requestRoster(context, roster)
  if (json) return printJson(found)
  const { members, owners, nextOwners } = found
  if (owners !== undefined) {
    const lists = nextOwners === undefined ? [owners] : [owners, nextOwners]
    const rows = Array.from({ length: Math.max(owners.length, nextOwners?.length ?? 0) }, (_, at) => [
      String(at + 1),
      ...lists.map((names) => plain(names[at] ?? '')),
    ])
    return print(table(['', 'OWNER', 'NEXT OWNER'].slice(0, lists.length + 1), rows, colour))
  }
  const rows = members.map(({ name, zone, weight, status, filling, live }) => [
    plain(name),
    plain(zone ?? ''),
    String(weight),
    filling ? `${status}, filling` : status,
    live ? 'yes' : 'no',
  ])
  print(table(['MEMBER', 'ZONE', 'WEIGHT', 'STATUS', 'LIVE'], rows, colour))
}

export const ringCommand: Command = {
  name: 'ring',
  usage: '[KEY] [--owners N] [--roster NAME]',
  summary: "shows each member's share of the hash ring, or the owners of a key, primary owner first",
  details: [
    'The result matches cluster.ring() with the same options. Without --tag, agents are on the ring only if no application is a member.',
    'A share counts only the keys whose primary owner is the member, also with --owners.',
    'With --roster, it shows the members of cluster.roster(NAME), or the owners of a key in that roster. For its shares, see hearsay rosters.',
  ].join('\n'),
  options: {
    owners: { value: 'N', help: 'number of owners of KEY; default 3' },
    roster: { value: 'NAME', help: 'shows or changes this roster instead of the ring' },
    remove: { value: 'MEMBER', help: 'begins to remove a member from the roster' },
    forget: { value: 'MEMBER', help: 'lets a removed member join the roster again' },
    'virtual-nodes': { value: 'N', help: 'the ring option virtualNodes; default 100' },
    'weight-tag': { value: 'KEY', help: 'the ring option weightTag' },
    'zone-aware': { help: 'the ring option zoneAware' },
    tag: {
      multiple: true,
      value: 'KEY=VALUE',
      help: 'only members with this tag, like the ring option filter; may be repeated',
    },
  },
  arguments: [0, 1],
  run(context) {
    const { args, words } = context
    const roster = args.text('roster')
    if (roster !== undefined) return printRoster(context, roster)
    if ((args.text('remove') ?? args.text('forget')) !== undefined)
      throw new UsageError('--remove and --forget need --roster')
    const weight = args.text('weight-tag')
    const query: Query = [
      ['virtualNodes', String(args.whole('virtual-nodes', 100, 1, 65_536))],
      ...tagQueryParameters(args),
    ]
    if (weight !== undefined) query.push(['weightTag', weight])
    if (args.flag('zone-aware')) query.push(['zoneAware', ''])
    return words[0] === undefined ? printShares(context, query) : printOwners(context, words[0], query)
  },
}
