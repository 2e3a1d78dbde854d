// The commands that show what takes the memory, what flows on the topics, and which calls are slow.
import { plain, plainJson, quoteForShell } from '../common/plain.ts'
import { bytes, duration } from '../common/units.ts'
import type { MemoryAnswer } from '../operation/http/memory.ts'
import type { ClusterSlowCall, SlowCallsAnswer } from '../operation/http/slow-calls.ts'
import type { TopicsAnswer } from '../operation/http/topics.ts'
import type { FollowedMessage } from '../operation/operator/follow.ts'
import type { SilentMember } from '../operation/operator/query.ts'
import { CommandFailed, parseDuration, UsageError } from './args.ts'
import { pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { warn, warnOfPattern } from './input.ts'
import { NAMESPACE_OPTION, statePath } from './listing.ts'
import { locks } from './lock-list.ts'
import { type Cell, listNames, paint, silentMembers, table } from './text.ts'

/** How long `follow` waits for a first message before it prints a hint. */
const IDLE_HINT_MS = 5_000

const HIDDEN: Cell = ['(hidden)', 'soft']
const HIDDEN_HELP = 'unless the application has opened it with { expose: true }'

const limitOption = (what: string, fallback: number): { value: string; help: string } => ({
  value: 'N',
  help: `how many ${what} to list; default ${fallback}`,
})

const namespaceCell = (namespace: string | undefined): Cell =>
  namespace === undefined ? ['-', 'soft'] : plain(namespace)

/** Quotes a prefix or topic and its namespace for a suggested command. */
function shellArguments(namespace: string | undefined, word: string): string {
  const option =
    namespace === undefined ? '' : `${quoteForShell(`--namespace=${namespace}`).replace(/^-- /, '')} `
  return option + quoteForShell(word)
}

function formatMemory(
  found: MemoryAnswer,
  limit: number,
  { args, words: [prefix = ''], colour }: Context,
): string {
  const { total, namespaces, prefixes, largest, caches } = found
  const counts = (usage: MemoryAnswer['total']): Cell[] => [
    bytes(usage.bytes),
    `${Math.round((100 * usage.bytes) / Math.max(1, total.bytes))}%`,
    String(usage.keys),
    String(usage.tombstones),
  ]
  const columns = ['BYTES', 'SHARE', 'KEYS', 'TOMBSTONES']
  const sections = [
    `The shared state has ${bytes(total.bytes)} in ${total.keys} keys and ${total.tombstones} tombstones. The process uses ${bytes(found.processBytes)}.\n`,
  ]
  const isOverview = prefix === '' && args.text('namespace') === undefined
  if (isOverview) {
    const rows = namespaces
      .slice(0, limit)
      .map((one) => [namespaceCell(one.namespace), ...counts(one), one.exposed ? '' : HIDDEN])
    const more = namespaces.length > limit ? `and ${namespaces.length - limit} more\n` : ''
    sections.push(table(['NAMESPACE', ...columns, ''], rows, colour) + more)
  }
  if (prefixes.length > 0) {
    const name = (text: string): string =>
      text === prefix ? `${plain(text)}* (no further prefix)` : plain(text)
    const rows = prefixes.map((one) => [name(one.prefix), namespaceCell(one.namespace), ...counts(one)])
    const note = found.approximate
      ? 'There are too many prefixes to count all: these figures are lower bounds.\n'
      : ''
    sections.push(table(['PREFIX', 'NAMESPACE', ...columns], rows, colour) + note)
  } else if (!isOverview) sections.push('No key has this prefix.\n')
  if (largest.length > 0) {
    const rows = largest.map((one) => [
      one.key === undefined ? HIDDEN : plain(one.key),
      namespaceCell(one.namespace),
      bytes(one.bytes),
      one.key === undefined ? '' : one.ttlMs === undefined ? 'none' : duration(one.ttlMs),
    ])
    sections.push(table(['LARGEST KEY', 'NAMESPACE', 'BYTES', 'TTL'], rows, colour))
  }
  if (isOverview && caches.length > 0) {
    const rows = caches.map((one) => [plain(one.name), bytes(one.bytes), String(one.entries)])
    sections.push(table(['CACHE OF THIS PROCESS', 'BYTES', 'VALUES'], rows, colour))
  }
  const inner = prefixes.find((one) => one.prefix !== prefix)
  const hints = [
    isOverview && namespaces.some(({ exposed }) => !exposed)
      ? `The keys of a namespace are hidden, ${HIDDEN_HELP}.\n`
      : '',
    inner === undefined
      ? ''
      : `To look inside: hearsay memory ${shellArguments(inner.namespace, inner.prefix)}\n`,
  ].join('')
  return [...sections, ...(hints === '' ? [] : [hints])].join('\n')
}

const memory: Command = {
  name: 'memory',
  usage: '[PREFIX]',
  summary: 'shows which namespaces, key prefixes and keys take the memory',
  details: [
    'A prefix ends at the next / or : of a key. Pass a listed prefix to see the prefixes below it.',
    'BYTES counts keys and values. A tombstone marks a deleted or expired key, usually for a day.',
    `The namespace - is cluster.state. The keys of a namespace are hidden, ${HIDDEN_HELP}.`,
  ].join('\n'),
  options: { limit: limitOption('namespaces, prefixes and keys', 10), ...NAMESPACE_OPTION },
  arguments: [0, 1],
  async run(context) {
    const {
      args,
      client,
      words: [prefix = ''],
    } = context
    const limit = args.whole('limit', 10, 1, 1_000)
    const query = [
      ['prefix', prefix],
      ['limit', String(limit)],
    ] as const
    const found = await client.request<MemoryAnswer>(statePath(args, 'memory'), { query })
    if (found.prefixes.length === 0) warnOfPattern(prefix)
    context.output(found, formatMemory(found, limit, context))
  },
}

const formatRate = (perSecond: number): string => perSecond.toFixed(perSecond < 10 ? 1 : 0)

function formatTopics({ topics, total, durationMs, silent }: TopicsAnswer, colour: boolean): string {
  const rows = topics.map((one): Cell[] => [
    one.topic === undefined ? HIDDEN : plain(one.topic),
    namespaceCell(one.namespace),
    plain(one.kinds.join(',')),
    formatRate(one.messagesPerSecond),
    bytes(Math.round(one.bytesPerSecond)),
    listNames(one.senders),
    one.subscribers.length === 0
      ? [silent.length === 0 ? 'none' : 'none known', 'warn']
      : listNames(one.subscribers),
  ])
  const headings = ['TOPIC', 'NAMESPACE', 'KIND', 'MESSAGES/S', 'BYTES/S', 'SENDERS', 'SUBSCRIBERS']
  const sum = `All topics: ${formatRate(total.messagesPerSecond)} messages/s, ${bytes(Math.round(total.bytesPerSecond))}/s, measured for ${duration(durationMs)}.\n`
  const followed = topics.find(({ topic }) => topic !== undefined)
  const hint =
    followed &&
    `To see the messages: hearsay follow ${shellArguments(followed.namespace, followed.topic ?? '')}\n`
  const text =
    rows.length === 0
      ? `No message was sent within ${duration(durationMs)}${silent.length === 0 ? '' : ' by the members that answered'}.\n`
      : `${table(headings, rows, colour)}\n${sum}${hint ?? ''}`
  return text + silentMembers(silent, colour)
}

const topics: Command = {
  name: 'topics',
  summary: 'lists the busiest topics of the cluster, with their rates, senders and subscribers',
  details: [
    'Each member counts what it sends. A broadcast or query counts once, however many members receive it.',
    `The topics of a namespace are summed in one hidden row, ${HIDDEN_HELP}.`,
  ].join('\n'),
  options: {
    for: { value: 'TIME', help: 'how long to measure, up to 1m; default 1s' },
    sort: { value: 'BY', help: 'messages (default) or bytes' },
    limit: limitOption('topics', 20),
  },
  async run({ args, client, colour, output }) {
    const sort = args.text('sort') ?? 'messages'
    if (sort !== 'messages' && sort !== 'bytes')
      throw new UsageError(`--sort must be messages or bytes, got '${sort}'`)
    const query = [
      ['durationMs', String(parseDuration(args.text('for') ?? '1s', 'for', 1, 60_000))],
      ['limit', String(args.whole('limit', 20, 1, 100))],
      ['sort', sort],
    ] as const
    const found = await client.request<TopicsAnswer>('v1/topics', { query })
    output(found, formatTopics(found, colour))
  },
}

function formatMessage(message: FollowedMessage & { from: string }, colour: boolean): string {
  const { at, from, to, kind, topic, text, base64, truncated } = message
  const payload =
    text !== undefined
      ? plain(text)
      : base64 !== undefined
        ? `base64:${plain(base64)}`
        : plainJson(message.value)
  const route = plain(to === undefined ? from : `${from} -> ${to}`)
  const rest = truncated ? paint(`... (${bytes(message.bytes)} in all)`, 'soft', colour) : ''
  return `${paint(new Date(at).toISOString(), 'soft', colour)} ${route} ${plain(kind)} ${paint(plain(topic), 'strong', colour)} ${payload}${rest}\n`
}

const follow: Command = {
  name: 'follow',
  usage: 'TOPIC',
  summary: 'prints the messages that any member sends on a topic, until Ctrl-C',
  details: [
    'It shows broadcasts, direct messages, requests and queries, but not their answers. It needs full access.',
    'Senders never wait for this command. It skips messages if they are too many or the output is slow, and reports their number.',
  ].join('\n'),
  options: {
    prefix: { help: 'follow all topics that start with TOPIC' },
    count: { value: 'N', help: 'exit after this many messages' },
    namespace: { value: 'NAME', help: 'follow a topic of this exposed namespace' },
  },
  arguments: [1, 1],
  async run({ args, client, words: [topic = ''], colour, json, output }) {
    let left = args.whole('count', Number.MAX_SAFE_INTEGER, 1, Number.MAX_SAFE_INTEGER)
    const query = args.flag('prefix') ? ([['prefix', '']] as const) : []
    if (topic.endsWith('*')) warn('a topic is not a pattern: omit the * and pass --prefix')
    const path = pathWithSegment(statePath(args, 'follow/'), topic)
    const hint = 'No message yet. hearsay topics lists the topics that have traffic.\n'
    const idle = setTimeout(() => json || process.stderr.write(hint), IDLE_HINT_MS).unref()
    for await (const { type, data } of client.stream(path, { method: 'POST', query })) {
      if (type === 'message') {
        clearTimeout(idle)
        output(
          { type, ...data },
          formatMessage(data as unknown as Parameters<typeof formatMessage>[0], colour),
        )
        if (--left === 0) return
      } else if (type === 'skipped') {
        output({ type, ...data }, `${paint(`(${data.count} messages skipped)`, 'warn', colour)}\n`)
      } else if (type === 'following' && !json) {
        const silent = silentMembers(data.silent as SilentMember[], false)
        process.stderr.write(
          `following '${plain(topic)}' on ${data.members} of ${Number(data.members) + (data.silent as unknown[]).length} members\n${silent}`,
        )
      }
    }
    throw new CommandFailed('the member has stopped')
  },
}

/** Completes "waited for". `names` are the members concerned. */
const WAIT_TEXTS: Readonly<Record<string, (names: string) => string>> = {
  answer: (names) => `an answer from ${names}`,
  'lock-holder': (names) => `an update of the key on ${names}`,
  'lock-coordinator': (names) => `the lock coordinator ${names}`,
  quorum: (names) => (names === '' ? 'a quorum' : `a quorum, without ${names}`),
  room: (names) => `room in the store of ${names}`,
  queue: () => 'its own updates of other keys',
  'event-loop': (names) => `the blocked or paused event loop of ${names}`,
}

function slowCallRow(call: ClusterSlowCall): Cell[] {
  const { reason, outcome, calls } = call
  const names = listNames(call.waitedFor)
  return [
    new Date(call.at).toISOString().slice(0, 19).replace('T', ' '),
    plain(call.member),
    plain(calls > 1 ? `${call.operation} x${calls}` : call.operation),
    call.key === undefined ? HIDDEN : plain(call.key),
    namespaceCell(call.namespace),
    duration(call.durationMs),
    outcome === 'ok' ? outcome : [plain(outcome), outcome === 'pending' ? 'warn' : 'bad'],
    (Object.hasOwn(WAIT_TEXTS, reason) && WAIT_TEXTS[reason]?.(names)) || `${plain(reason)} ${names}`,
  ]
}

/** Names the members that have delayed the most calls, and what to check. */
function formatDelays({ delayedBy }: SlowCallsAnswer): string {
  const lines = delayedBy.slice(0, 3).map(({ member, calls, roundTripMs }) => {
    const advice =
      roundTripMs === undefined
        ? 'Check it for packet loss, CPU throttling or a pause.'
        : `A network round trip from a caller to it takes ${duration(roundTripMs)}, and a call needs several. Check the network between them.`
    return `${plain(member)} has delayed ${calls === 1 ? '1 call' : `${calls} calls`}. ${advice}\n`
  })
  const why =
    'An update needs an answer from every live member, and so does a spread by default. A blocked event loop does not delay that answer.\n'
  return lines.length === 0 ? '' : `\n${lines.join('')}${why}`
}

const slow: Command = {
  name: 'slow',
  summary: 'lists slow writes (state.update and state.spread), and the member that each waited for',
  details:
    'A call is slow from 100 ms. Each member keeps its last 64. Calls that are still pending come first, then the most recent.',
  options: { limit: limitOption('calls', 20) },
  async run({ args, client, colour, output }) {
    const query = [['limit', String(args.whole('limit', 20, 1, 1_000))]] as const
    const found = await client.request<SlowCallsAnswer>('v1/slow', { query })
    const headings = ['BEGAN (UTC)', 'CALLER', 'CALL', 'KEY', 'NAMESPACE', 'TOOK', 'OUTCOME', 'WAITED FOR']
    const rows = found.calls.map(slowCallRow)
    const text =
      rows.length === 0
        ? `No call of update or spread has taken ${found.thresholdMs} ms or more.\n`
        : table(headings, rows, colour)
    const more = found.more > 0 ? `and ${found.more} more; raise --limit to see them\n` : ''
    output(found, text + more + formatDelays(found) + silentMembers(found.silent, colour))
  },
}

export const diagnoseCommands: readonly Command[] = [memory, topics, follow, slow, locks]
