import { attempt, messageOf } from '../common/errors.js'
import type { ClusterOptions } from '../options/options.js'
import { type Args, UsageError } from './args.js'
import type { OptionSpec } from './command.js'
import { readExactText } from './text-file.js'

/** The flags with which a command takes any option of `Cluster.start`. */
export const CONFIG_OPTIONS: Readonly<Record<string, OptionSpec>> = {
  config: { value: 'FILE', help: 'options of Cluster.start as JSON' },
  set: {
    multiple: true,
    value: 'OPTION=VALUE',
    help: 'an option of Cluster.start, such as gossip.mode=push or failureDetector.threshold=12; may be repeated',
  },
}

type Options = Readonly<Record<string, unknown>>

const isGroup = (value: unknown): value is Options =>
  typeof value === 'object' && value !== null && !Array.isArray(value)

/** Merges groups of options field by field. Any other value of `over` replaces that of `base`, unless undefined. */
export function mergeOptions(base: ClusterOptions, over: ClusterOptions): ClusterOptions {
  const merged = new Map<string, unknown>(Object.entries(base))
  for (const [name, value] of Object.entries(over)) {
    const before = merged.get(name)
    if (value !== undefined)
      merged.set(name, isGroup(before) && isGroup(value) ? mergeOptions(before, value) : value)
  }
  return Object.fromEntries(merged)
}

/** Parses a whole number as it is written in code and in the manual, such as `60_000` or `60,000`. */
export const parseWholeNumber = (text: string): number | undefined =>
  /^\d+(?:[_,]\d{3})*$/.test(text) ? Number(text.replace(/[_,]/g, '')) : undefined

function readConfigFile(path: string): Options {
  let options: unknown
  try {
    const text = readExactText(path)
    if (text === undefined) throw new Error('the file has an unknown encoding: save it as UTF-8')
    options = JSON.parse(text)
  } catch (error) {
    // The parser's message can quote the file, which may hold encryption keys.
    const cause = error instanceof SyntaxError ? describeSyntaxError(error) : messageOf(error)
    throw new UsageError(`--config ${path}: ${cause}`)
  }
  if (isGroup(options)) return options
  throw new UsageError(`--config ${path}: the file must contain a JSON object`)
}

function describeSyntaxError({ message }: SyntaxError): string {
  const [place = ''] = / at position \d+/.exec(message) ?? []
  return `the file is not valid JSON${place}; JSON needs double quotes, and allows no comments or trailing commas`
}

/** The options whose value is text, even if it looks like a number. */
const TEXT_OPTION = /^(?:name|cluster|storage\.path|tags\..*)$/s

/** Parses the value of an option. A value that is not JSON is a string, or a comma-separated list. */
function parseValue(path: string, text: string): unknown {
  // The manual writes strings in single quotes, and cmd.exe does not remove them.
  const string = text.replace(/^(['"])(.*)\1$/s, '$2')
  if (TEXT_OPTION.test(path)) return string
  const isList = (path === 'seeds' || path === 'keys') && !/^\[\s*["'\]]/.test(string)
  if (isList) return string.split(',').map((item) => item.trim())
  return parseWholeNumber(text) ?? attempt(() => JSON.parse(string)) ?? string
}

/** Turns `gossip.fanout` and `2` into `{ gossip: { fanout: 2 } }`. */
function parseSetting([path, text]: [string, string]): Options {
  const names = path.startsWith('tags.') ? ['tags', path.slice('tags.'.length)] : path.split('.')
  return names.reduceRight((inner, name) => ({ [name]: inner }), parseValue(path, text)) as Options
}

/** The options of `--config`, overridden by those of `--set`. `Cluster.start` validates them. */
export function readConfig(args: Args): ClusterOptions {
  const path = args.text('config')
  const file = path === undefined ? {} : readConfigFile(path)
  return args.pairs('set').map(parseSetting).reduce<ClusterOptions>(mergeOptions, file)
}
