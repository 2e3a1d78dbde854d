import { setTimeout as sleep } from 'node:timers/promises'
import { messageOf } from '../common/errors.ts'
import { isLive, type Member } from '../common/member.ts'
import { formatUtc, plain } from '../common/plain.ts'
import { forceLeaveAdvice, PHI_OVERDUE } from '../health/force-leave.ts'
import type { DescribedMember } from '../operation/http/members.ts'
import { CommandFailed, UsageError } from './args.ts'
import type { Command, Context } from './command.ts'
import { type Cell, paint, type Tone, table } from './text.ts'

type Shown = DescribedMember & { readonly version?: string | undefined }

const LIVENESS_TONES: Readonly<Record<Member['liveness'], Tone>> = {
  alive: 'good',
  suspect: 'warn',
  dead: 'bad',
  left: 'soft',
}

const STATUSES = ['alive', 'suspect', 'dead', 'left', 'all']

const COLUMNS_HELP = [
  'STATUS is alive, suspect (not answering, but not yet declared dead), dead or left. A dead member is marked as replaced if another member has started in its place. A live member is marked as blocked if its event loop does not run.',
  'SINCE is when the queried member learned of the death or leave.',
  'PHI measures how overdue a heartbeat is: below failureDetector.threshold, 8 by default, is normal, and more triggers a probe. Each member monitors only a few peers, and shows - for the rest.',
].join('\n')

const MEMBER_LIST_OPTIONS = {
  status: {
    multiple: true,
    value: 'STATE',
    help: `${STATUSES.join(', ')}; may be repeated; default: all but left`,
  },
  tag: {
    multiple: true,
    value: 'KEY=REGEX',
    help: 'only members whose entire tag value matches; may be repeated',
  },
  detailed: { help: 'show id, generation and incarnation; members also shows the version of hearsay' },
} as const

/** Returns a predicate for members that match `--tag`. */
function createTagFilter({ args }: Context): (member: Shown) => boolean {
  const tags = args.pairs('tag').map(([key, pattern]) => {
    try {
      return [key, new RegExp(`^(?:${pattern})$`, 'u')] as const
    } catch (error) {
      throw new UsageError(`--tag ${key}: ${error instanceof Error ? error.message : error}`)
    }
  })
  return (member) =>
    tags.every(([key, pattern]) =>
      pattern.test(Object.hasOwn(member.tags, key) ? String(member.tags[key]) : ''),
    )
}

/** Fetches the members that the options select. */
async function selectMembers(context: Context): Promise<Shown[]> {
  const args = context.args.texts('status')
  const wrong = args.find((status) => !STATUSES.includes(status))
  if (wrong !== undefined)
    throw new UsageError(`--status must be one of ${STATUSES.join(', ')}, got '${wrong}'`)
  const expanded = args.includes('all') ? ['alive', 'suspect', 'dead', 'left'] : args
  const wanted = expanded.length === 0 ? ['alive', 'suspect', 'dead'] : expanded
  const matches = createTagFilter(context)
  const query = wanted.map((status) => ['status', status] as const)
  const { members } = await context.client.request<{ members: Shown[] }>('v1/members', { query })
  return members.filter(matches)
}

/** Adds each live member's version of hearsay, from the reports that the live page uses. */
async function withVersions({ client }: Context, members: readonly Shown[]): Promise<Shown[]> {
  const versions = new Map<unknown, string | undefined>()
  // The first round of reports is incomplete if it began for another client.
  let rounds = 0
  for await (const { type, data } of client.stream('v1/events', { query: [['samples', '']] })) {
    if (type === 'report') versions.set(data.from, (data.value as { version: string } | undefined)?.version)
    if (type !== 'reported') continue
    if (++rounds === 2 || members.filter(isLive).every(({ name }) => versions.has(name))) break
  }
  return members.map((member) => ({ ...member, version: versions.get(member.name) }))
}

/** A member's status and its colour. An overdue member is not green, though it is still listed as alive. */
export function statusCell({ liveness, replaced, blocked, phi }: Shown): Cell {
  if (replaced) return ['dead (replaced)', 'soft']
  if (blocked) return [`${liveness} (blocked)`, 'warn']
  return [liveness, liveness === 'alive' && (phi ?? 0) >= PHI_OVERDUE ? 'warn' : LIVENESS_TONES[liveness]]
}

function renderMemberTable(members: readonly Shown[], { args, colour }: Context): string {
  const detailed = args.flag('detailed')
  const dated = members.some(({ goneAt }) => goneAt !== undefined)
  const versioned = members.some(({ version }) => version !== undefined)
  const headings = [
    'NAME',
    'ADDRESS',
    'STATUS',
    'PHI',
    ...(dated ? ['SINCE'] : []),
    ...(detailed ? ['ID', 'GENERATION', 'INCARNATION'] : []),
    ...(versioned ? ['VERSION'] : []),
    'TAGS',
  ]
  const rows = members.map((member): Cell[] => [
    plain(member.name),
    member.address,
    statusCell(member),
    member.phi === null ? '-' : member.phi.toFixed(1),
    ...(dated ? [member.goneAt === undefined ? '' : formatUtc(member.goneAt)] : []),
    ...(detailed ? [member.id, String(member.generation), String(member.incarnation)] : []),
    ...(versioned ? [plain(member.version ?? '-')] : []),
    Object.entries(member.tags)
      .map(([key, value]) => plain(`${key}=${value}`))
      .join(' '),
  ])
  return table(headings, rows, colour)
}

/** Returns advice on what to do about dead members that have not been replaced; empty if there are none. */
function deadMemberAdvice(members: readonly Shown[]): string {
  const dead = members.filter(({ liveness, replaced }) => liveness === 'dead' && !replaced)
  const [first] = dead.sort((a, b) => (b.goneAt ?? 0) - (a.goneAt ?? 0))
  if (first === undefined) return ''
  const since = first.goneAt === undefined ? '' : ` since ${formatUtc(first.goneAt)}`
  const [cause, remedy] =
    dead.length === 1
      ? [': its process exited or is unreachable', 'Check its log and its machine, then restart it.']
      : [
          `, and ${dead.length - 1} more: their processes exited, or are possibly behind a partition`,
          'Check the network first, then their logs and machines.',
        ]
  return [
    `${plain(first.name)} has been dead${since}${cause}.`,
    `${remedy} ${forceLeaveAdvice(first.name)}\n`,
  ].join('\n')
}

export const members: Command = {
  name: 'members',
  usage: '[--status STATE] [--tag KEY=REGEX] [--detailed]',
  summary: 'lists the members, as seen by the queried member',
  options: MEMBER_LIST_OPTIONS,
  details: COLUMNS_HELP,
  async run(context) {
    const selected = await selectMembers(context)
    const found = context.args.flag('detailed') ? await withVersions(context, selected) : selected
    context.output(found, renderMemberTable(found, context))
    // Use stderr, because stdout may be piped to another program.
    if (!context.json) process.stderr.write(deadMemberAdvice(found))
  },
}

/**
 * Terminal lines that `watch members` needs besides the member rows: the headings, the count of omitted
 * members, a blank line, the time and the cursor.
 */
const NON_MEMBER_LINES = 5

/**
 * Renders as many members as fit the terminal. If some must be omitted, those that are not alive come first.
 * `failure` says why they could not be fetched again.
 */
function renderScreen(found: readonly Shown[], context: Context, failure?: string): string {
  const room = Math.max((process.stdout.rows || Number.POSITIVE_INFINITY) - NON_MEMBER_LINES, 1)
  const isGone = ({ liveness, replaced }: Shown): boolean => liveness !== 'alive' && !replaced
  const first = [...found.filter(isGone), ...found.filter((member) => !isGone(member))].slice(0, room)
  const shown = found.length > room ? first : found
  const more = found.length > room ? `and ${found.length - room} more\n` : ''
  const status =
    failure === undefined
      ? paint(`${formatUtc(Date.now())}, Ctrl-C ends`, 'soft', context.colour)
      : paint(`not current: ${plain(failure)}`, 'warn', context.colour)
  // Disable line wrap, so that a member with many tags still takes one line.
  return `\x1b[?7l${renderMemberTable(shown, context)}${more}\n${status}\n\x1b[?7h`
}

/** Phi grows between events, so `watch members` redraws at this interval. */
const REDRAW_INTERVAL_MS = 500

/** Overwrites the screen. Clearing it would flicker, and many terminals would copy it to their scrollback. */
const overwrite = (screen: string): string => `\x1b[H\x1b[2K${screen.replaceAll('\n', '\n\x1b[2K')}\x1b[J`

/** Redraws the table until the member stops. */
async function watchOnTerminal(context: Context): Promise<void> {
  let found = await selectMembers(context)
  context.print(`\x1b[2J${overwrite(renderScreen(found, context))}`)
  const finished = new AbortController()
  const redraw = async (): Promise<void> => {
    for (;;) {
      await sleep(REDRAW_INTERVAL_MS, undefined, { signal: finished.signal })
      let failure: string | undefined
      try {
        found = await selectMembers(context)
      } catch (error) {
        failure = messageOf(error)
      }
      if (!finished.signal.aborted) context.print(overwrite(renderScreen(found, context, failure)))
    }
  }
  // The event stream decides when the member is gone, because it outlasts a longer pause than a request does.
  const followEvents = async (): Promise<void> => {
    for await (const _ of context.client.stream('v1/events'));
  }
  await Promise.race([redraw(), followEvents()]).finally(() => finished.abort())
}

/** Prints the table once, and then a line for each change, until the member stops. */
async function watchAsLines(context: Context): Promise<void> {
  const matches = createTagFilter(context)
  for await (const { type, data } of context.client.stream('v1/events')) {
    if (type === 'snapshot') {
      if (context.json) context.printJson({ type, members: (data.members as Shown[]).filter(matches) })
      else context.print(renderMemberTable(await selectMembers(context), context))
    } else if (type.startsWith('member') && matches(data.member as Shown)) {
      context.output(data, `${new Date().toISOString()} ${type} ${plain((data.member as Shown).name)}\n`)
    }
  }
}

export const watchMembers: Command = {
  name: 'watch members',
  usage: '[--status STATE] [--tag KEY=REGEX] [--detailed]',
  summary: 'lists the members and each change, until Ctrl-C',
  details:
    'On a terminal, the table is redrawn twice a second, with dead members first if it does not fit. Otherwise, and with --json, each change prints one line.',
  options: MEMBER_LIST_OPTIONS,
  async run(context) {
    await (process.stdout.isTTY === true && !context.json ? watchOnTerminal(context) : watchAsLines(context))
    throw new CommandFailed('the member has stopped')
  },
}
