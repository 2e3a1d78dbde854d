import { plain } from '../common/plain.ts'
import type { Reached } from '../messages/publisher.ts'
import { CommandFailed, parseDuration, tagQueryParameters } from './args.ts'
import { pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { ringCommand } from './ring.ts'
import { readValue, STRING_OPTION } from './state.ts'
import { paint, show } from './text.ts'

const TIMEOUT_OPTION = { timeout: { value: 'TIME', help: 'how long to wait; default 5s' } } as const

/** The maximum timeout that a member accepts. */
const TIMEOUT_MAX_MS = 600_000

const parseTimeout = (args: Context['args']): number =>
  parseDuration(args.text('timeout') ?? '5s', 'timeout', 1, TIMEOUT_MAX_MS)

const event: Command = {
  name: 'event',
  usage: 'TOPIC [PAYLOAD]',
  summary: 'sends a broadcast to all members; exit code 1 if some do not acknowledge it in time',
  details: 'The payload is JSON, or else text; - reads stdin; default null.',
  options: { ...TIMEOUT_OPTION, ...STRING_OPTION },
  arguments: [1, 2],
  async run({ client, words: [topic = '', payload = 'null'], args, output }) {
    const timeoutMs = parseTimeout(args)
    const body = { value: readValue(payload, args) }
    const options = { method: 'POST', body, query: [['timeoutMs', String(timeoutMs)]] } as const
    const sent = await client.request<{ reached: Reached }>(pathWithSegment('v1/broadcast/', topic), options)
    const { members, of } = sent.reached
    output(sent, `${members} of ${of} members received it\n`)
    if (members < of) throw new CommandFailed('')
  },
}

const query: Command = {
  name: 'query',
  usage: 'TOPIC [PAYLOAD]',
  summary: 'queries all members and prints answers as they arrive; exit code 1 if some do not answer',
  details: 'The payload is JSON, or else text; - reads stdin; default null.',
  options: {
    tag: { multiple: true, value: 'KEY=VALUE', help: 'query only members with this tag; may be repeated' },
    member: { value: 'NAME', help: 'query only this member' },
    ...TIMEOUT_OPTION,
    ...STRING_OPTION,
  },
  arguments: [1, 2],
  async run({ client, words: [topic = '', payload = 'null'], args, colour, output }) {
    const timeoutMs = parseTimeout(args)
    const member = args.text('member')
    const query: [string, string][] = [['timeoutMs', String(timeoutMs)], ...tagQueryParameters(args)]
    if (member !== undefined) query.push(['member', member])
    const body = { value: readValue(payload, args) }
    const answers = client.stream(pathWithSegment('v1/query/', topic), { method: 'POST', body, query })
    let [answered, failed] = [0, 0]
    let isComplete = false
    for await (const { type, data } of answers) {
      isComplete ||= type === 'end'
      if (type !== 'answer') continue
      const error = data.error as { message: string } | undefined
      if (error === undefined) answered++
      else failed++
      const text = error
        ? paint(plain(error.message), 'bad', colour)
        : show(data.value ?? data.base64 ?? null)
      output(data, `${paint(`${show(data.from)}:`, 'strong', colour)} ${text}\n`)
    }
    if (!isComplete) throw new CommandFailed('the queried member has stopped, so answers may be missing')
    if (answered + failed === 0) throw new CommandFailed(`no member responds to '${plain(topic)}'`)
    if (failed > 0) throw new CommandFailed(`${failed} of ${answered + failed} members did not answer`)
  },
}

export const messageCommands: readonly Command[] = [event, query, ringCommand]
