import { setTimeout as sleep } from 'node:timers/promises'
import { messageOf } from '../common/errors.js'
import { LEVELS } from '../common/log.js'
import type { Member } from '../common/member.js'
import { formatUtc, plain } from '../common/plain.js'
import { bytes } from '../common/units.js'
import { forceLeaveAdvice, PHI_OVERDUE } from '../health/force-leave.js'
import type { Health } from '../health/health.js'
import type { DescribedMember as Shown } from '../operation/http/members.js'
import { CommandFailed, UsageError } from './args.js'
import type { Command, Context } from './command.js'
import { jobs } from './jobs.js'
import { rosters } from './rosters.js'
import { type Cell, paint, show, type Tone, table } from './text.js'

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
  detailed: { help: 'show id, generation and incarnation' },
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

/** A member's status and its colour. An overdue member is not green, though it is still listed as alive. */
export function statusCell({ liveness, replaced, blocked, phi }: Shown): Cell {
  if (replaced) return ['dead (replaced)', 'soft']
  if (blocked) return [`${liveness} (blocked)`, 'warn']
  return [liveness, liveness === 'alive' && (phi ?? 0) >= PHI_OVERDUE ? 'warn' : LIVENESS_TONES[liveness]]
}

function renderMemberTable(members: readonly Shown[], { args, colour }: Context): string {
  const detailed = args.flag('detailed')
  const dated = members.some(({ goneAt }) => goneAt !== undefined)
  const headings = [
    'NAME',
    'ADDRESS',
    'STATUS',
    'PHI',
    ...(dated ? ['SINCE'] : []),
    ...(detailed ? ['ID', 'GENERATION', 'INCARNATION'] : []),
    'TAGS',
  ]
  const rows = members.map((member): Cell[] => [
    plain(member.name),
    member.address,
    statusCell(member),
    member.phi === null ? '-' : member.phi.toFixed(1),
    ...(dated ? [member.goneAt === undefined ? '' : formatUtc(member.goneAt)] : []),
    ...(detailed ? [member.id, String(member.generation), String(member.incarnation)] : []),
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

const members: Command = {
  name: 'members',
  usage: '[--status STATE] [--tag KEY=REGEX] [--detailed]',
  summary: 'lists the members, as seen by the queried member',
  options: MEMBER_LIST_OPTIONS,
  details: COLUMNS_HELP,
  async run(context) {
    const found = await selectMembers(context)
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

const watch: Command = {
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

const health: Command = {
  name: 'health',
  summary: 'lists the problems of the member and how to fix them; exit code 1 if it is not healthy',
  details:
    'The worst problem comes first. Warnings leave the member healthy. For slow calls, run hearsay slow.',
  async run({ client, colour, output }) {
    const found = await client.request<Health>('v1/health')
    let text = found.healthy ? paint('healthy', 'good', colour) : paint('not healthy', 'bad', colour)
    text += found.ready ? '\n' : ', and not ready: it has not joined, or has not received the state\n'
    // The first line stays as it is, because scripts compare it.
    if (found.healthy && found.problems.length > 0)
      text += 'Warnings, which do not make this member unhealthy:\n'
    for (const { code, severity, message, remedy } of found.problems) {
      text += `${paint(code, severity === 'error' ? 'bad' : 'warn', colour)}: ${plain(message)}\n`
      text += `  ${paint(plain(remedy), 'soft', colour)}\n`
    }
    output(found, text)
    if (!found.healthy) throw new CommandFailed('')
  },
}

/** The answer of `/v1/info`. */
interface InfoResponse extends Member {
  readonly version: string
  readonly node: string
  readonly pid: number
  readonly uptimeSeconds: number
  readonly root: string
  readonly health: Health
  readonly metrics: Readonly<Record<string, Readonly<Record<string, number>>>>
}

const info: Command = {
  name: 'info',
  summary: 'shows statistics of the member',
  async run(context) {
    const found = await context.client.request<InfoResponse>('v1/info')
    if (context.json) return context.printJson(found)
    const { metrics } = found
    const { members: seen = {}, traffic = {}, socket = {}, store = {}, clock = {}, detector = {} } = metrics
    const tags = Object.entries(found.tags).map(([key, value]) => `${key}=${value}`)
    const dropped = Object.entries(metrics.dropped ?? {}).filter(([, count]) => count > 0)
    const passed = (way: 'Sent' | 'Received'): string => {
      const total = bytes((socket[`datagramBytes${way}`] ?? 0) + (socket[`frameBytes${way}`] ?? 0))
      return `${total} in ${traffic[`datagrams${way}`]} datagrams, ${traffic[`frames${way}`]} frames and the streams of messages`
    }
    const rows: [string, string][] = [
      ['name', found.name],
      ['address', found.address],
      ['tags', tags.join(' ') || 'none'],
      [
        'version',
        `hearsay ${found.version}, Node.js ${found.node}, process ${found.pid}, up ${found.uptimeSeconds} s`,
      ],
      ['healthy', found.health.healthy ? 'yes' : `no: ${found.health.reasons.join('; ')}`],
      ['members', `${seen.alive} alive, ${seen.suspect} suspect, ${seen.dead} dead, ${seen.left} left`],
      [
        'state',
        `${store.keys} ${store.keys === 1 ? 'key' : 'keys'}, ${bytes(store.bytes ?? 0)}, ${store.tombstones} tombstones, hash ${found.root.slice(0, 16)}`,
      ],
      ['sent', passed('Sent')],
      ['received', passed('Received')],
      ['dropped', dropped.map(([cause, count]) => `${count} ${cause}`).join(', ') || 'nothing'],
      [
        'detector',
        `${detector.suspicions} suspected, of which ${detector.refutations} refuted it; ${detector.deaths} declared dead, of which ${detector.revived} came back`,
      ],
      ['clock', `${clock.offMs} ms offset from the other members`],
    ]
    for (const [name, text] of rows)
      context.print(`${paint(name.padEnd(10), 'soft', context.colour)}${plain(text)}\n`)
  },
}

const LEVEL_TONES: Readonly<Record<string, Tone>> = {
  debug: 'soft',
  info: 'good',
  warn: 'warn',
  error: 'bad',
}

/** Formats a log line for a terminal. */
export function formatLogLine(
  { at, level, message, fields }: { at: number; level: string; message: string; fields: object },
  colour: boolean,
): string {
  const facts = Object.entries(fields).map(
    ([name, value]) => `${paint(`${name}=`, 'soft', colour)}${show(value)}`,
  )
  // Include the date, because replayed lines may be from an earlier day.
  const time = new Date(at).toISOString()
  return `${paint(time, 'soft', colour)} ${paint(level.padEnd(5), LEVEL_TONES[level], colour)} ${[plain(message), ...facts].join(' ')}\n`
}

const monitor: Command = {
  name: 'monitor',
  usage: '[--log-level LEVEL]',
  summary: 'follows the log of the member until Ctrl-C',
  options: {
    'log-level': {
      value: 'LEVEL',
      help: 'minimum level: debug (default), info, warn, error',
    },
  },
  async run(context) {
    const least = LEVELS.indexOf(context.args.text('log-level') ?? 'debug')
    if (least < 0) throw new UsageError(`--log-level must be one of ${LEVELS.join(', ')}`)
    const stream = context.client.stream('v1/events', { query: [['log', '']] })
    for await (const { type, data } of stream) {
      // Print only log lines. Cluster events would be duplicates, because each is also logged.
      if (type !== 'log' || LEVELS.indexOf(String(data.level)) < least) continue
      context.output(
        data,
        formatLogLine(data as unknown as Parameters<typeof formatLogLine>[0], context.colour),
      )
    }
    throw new CommandFailed('the member has stopped')
  },
}

export const memberCommands: readonly Command[] = [members, watch, jobs, rosters, info, health, monitor]
