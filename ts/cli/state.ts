import { plain, plainJson, plainLines } from '../common/plain.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { findInexactNumber } from '../operation/http/numbers.ts'
import { CommandFailed, parseDuration, UsageError } from './args.ts'
import { pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { stdout } from './data-file.ts'
import { isBrokenJson, readStdin, rejectSuspiciousText, warnOfPattern } from './input.ts'
import { type Entry, fetchEntryPages, formatValue, NAMESPACE_OPTION, statePath } from './listing.ts'
import { paint, show } from './text.ts'

/**
 * Parses a value argument as JSON, falling back to plain text. `-` reads the value from stdin. Text that
 * would change if parsed as a number stays text, such as the commit `12345e6`, the version `1.10` or an id of
 * 17 digits.
 */
export function readValue(text: string, args: Context['args']): unknown {
  const read = text === '-' ? readStdin() : text
  if (args.flag('string')) return read
  let value: unknown
  try {
    value = JSON.parse(read)
  } catch {
    if (!isBrokenJson(read)) {
      rejectSuspiciousText(read, text === '-')
      return read
    }
    throw new UsageError(
      `the value is not valid JSON: ${plain(read.slice(0, 100))}\nWrite it in single quotes, as '{"on":true}', or pass --string to store this text`,
    )
  }
  if (typeof value === 'number') return String(value) === read.trim() ? value : read
  const inexact = typeof value === 'object' ? findInexactNumber(read) : undefined
  if (inexact === undefined) return value
  throw new UsageError(
    `the number ${inexact} would be stored as ${Number(inexact)}: write it as a string, "${inexact}"`,
  )
}

/** The `--string` option, for all commands that take a value. */
export const STRING_OPTION = {
  string: { help: 'take the value as text, even if it is JSON or a number' },
} as const

const get: Command = {
  name: 'kv get',
  usage: 'KEY',
  summary: 'prints the value of a key as JSON; exit code 1 if it has none',
  details: 'With --json, a key that expires also has ttlMs: its remaining TTL in milliseconds.',
  options: { raw: { help: 'print a string without quotes, for scripts' }, ...NAMESPACE_OPTION },
  arguments: [1, 1],
  async run({ client, words: [key = ''], args, output }) {
    const entry = await client.request<Entry>(pathWithSegment(statePath(args, 'state/'), key))
    const { value } = entry
    if (!args.flag('raw') || typeof value !== 'string') return output(entry, `${formatValue(entry)}\n`)
    // Print the exact text for scripts, but escape control characters on a terminal.
    output(entry, `${process.stdout.isTTY ? plainLines(value) : value}\n`)
  },
}

const put: Command = {
  name: 'kv set',
  usage: 'KEY VALUE [--ttl TIME | --ephemeral]',
  summary: 'writes a key',
  details: [
    'The value is JSON, or else text. Digits that would print differently as a number, such as 1.10, stay text. - reads the value from stdin.',
    'Write -- before a value that begins with -, as in: hearsay kv set temp -- -5',
  ].join('\n'),
  options: {
    ttl: { value: 'TIME', help: 'time to live, such as 30s or 12h; default: none' },
    ephemeral: { help: 'delete the value when the member at --http leaves, dies or restarts' },
    ...STRING_OPTION,
    ...NAMESPACE_OPTION,
  },
  arguments: [2, 2],
  async run({ client, words: [key = '', text = ''], args, output }) {
    const ttl = args.text('ttl')
    const ephemeral = args.flag('ephemeral')
    if (ephemeral && ttl !== undefined) throw new UsageError('--ephemeral and --ttl cannot be given together')
    const body = {
      value: readValue(text, args),
      ...(ttl === undefined ? {} : { ttlMs: parseDuration(ttl, 'ttl', 1, TTL_MAX_MS) }),
      ...(ephemeral ? { ephemeral } : {}),
    }
    output(
      await client.request(pathWithSegment(statePath(args, 'state/'), key), { method: 'PUT', body }),
      `set ${plain(key)}\n`,
    )
  },
}

const setDefault: Command = {
  name: 'kv default',
  usage: 'KEY VALUE',
  summary: 'writes a default value, which any other write overrides, even an earlier one',
  details: 'The value is parsed as in hearsay kv set.',
  options: { ...STRING_OPTION, ...NAMESPACE_OPTION },
  arguments: [2, 2],
  async run({ client, words: [key = '', text = ''], args, output }) {
    const body = { value: readValue(text, args) }
    const path = pathWithSegment(statePath(args, 'default/'), key)
    const answer = await client.request<{ written: boolean }>(path, { method: 'PUT', body })
    output(answer, answer.written ? `set ${plain(key)}\n` : `${plain(key)} keeps its value\n`)
  },
}

const remove: Command = {
  name: 'kv delete',
  usage: 'KEY',
  summary: 'deletes a key; exit code 1 if it did not exist',
  options: NAMESPACE_OPTION,
  arguments: [1, 1],
  async run({ client, words: [key = ''], args, json, print, printJson }) {
    const done = await client.request<{ deleted: boolean }>(pathWithSegment(statePath(args, 'state/'), key), {
      method: 'DELETE',
    })
    if (json) printJson(done)
    else if (done.deleted) print(`deleted ${plain(key)}\n`)
    if (!done.deleted) throw new CommandFailed(json ? '' : `${plain(key)} did not exist`)
  },
}

function formatListEntry(entry: Entry, hasValues: boolean): string {
  if (!hasValues) return `${plain(entry.key)}\n`
  const value = entry.error === undefined ? formatValue(entry) : `(${plain(entry.error.message)})`
  return `${plain(entry.key)}\t${value}\n`
}

const list: Command = {
  name: 'kv list',
  usage: '[PREFIX] [--values]',
  summary: 'lists the keys that begin with a prefix',
  options: { values: { help: 'print each value after its key, separated by a tab' }, ...NAMESPACE_OPTION },
  arguments: [0, 1],
  async run(context) {
    const hasValues = context.args.flag('values')
    let isFirst = true
    for await (const page of fetchEntryPages(context, context.words[0] ?? '', hasValues)) {
      if (page.length === 0) continue
      if (context.json) {
        const items = page.map((entry) => plainJson(hasValues ? entry : entry.key))
        await stdout(`${isFirst ? '[' : ','}${items.join(',')}`)
      } else await stdout(page.map((entry) => formatListEntry(entry, hasValues)).join(''))
      isFirst = false
    }
    if (context.json) await stdout(isFirst ? '[]\n' : ']\n')
  },
}

const watch: Command = {
  name: 'kv watch',
  usage: '[PREFIX]',
  summary: 'prints changes of keys that begin with a prefix, until Ctrl-C',
  options: NAMESPACE_OPTION,
  arguments: [0, 1],
  async run({ client, words: [prefix = ''], args, colour, output }) {
    warnOfPattern(prefix)
    for await (const { type, data } of client.stream(pathWithSegment(statePath(args, 'watch/'), prefix))) {
      const [tone, value] =
        type === 'set' ? (['good', ` ${formatValue(data)}`] as const) : (['warn', ''] as const)
      output(data, `${paint(type.padEnd(6), tone, colour)} ${show(data.key)}${value}\n`)
    }
    throw new CommandFailed('the member has stopped')
  },
}

export const stateCommands: readonly Command[] = [get, put, setDefault, remove, list, watch]
