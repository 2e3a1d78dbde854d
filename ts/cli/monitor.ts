import { LEVELS } from '../common/log.ts'
import { plain } from '../common/plain.ts'
import { CommandFailed, UsageError } from './args.ts'
import type { Command } from './command.ts'
import { paint, show, type Tone } from './text.ts'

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

export const monitor: Command = {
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
