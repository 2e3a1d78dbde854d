import { attempt } from '../common/errors.ts'
import { plain } from '../common/plain.ts'
import { isRecord } from '../common/shapes.ts'
import type { ClusterOptions } from '../options/options.ts'
import { type Args, namesWithSeveralValues, UsageError } from './args.ts'
import type { OptionSpec } from './command.ts'
import { type Options, readConfigFile } from './config-file.ts'
import { warn } from './input.ts'

/** The flags with which a command takes any option of `Cluster.start`. */
export const CONFIG_OPTIONS: Readonly<Record<string, OptionSpec>> = {
  config: {
    multiple: true,
    value: 'FILE',
    help: 'options of Cluster.start as JSON; may be repeated, and later files override earlier ones',
  },
  set: {
    multiple: true,
    value: 'OPTION=VALUE',
    help: 'an option of Cluster.start, such as gossip.style=push or failureDetector.threshold=12; may be repeated',
  },
}

/** Templates and some JSON encoders write `null` or `[]` for an empty group. */
const isUnset = (value: unknown): boolean =>
  value === undefined || value === null || (Array.isArray(value) && value.length === 0)

/**
 * Combines a group with an earlier value of the same option that is not a group. Throws a `UsageError` if the group
 * would hide an invalid value.
 */
function resolveTypeConflict(name: string, before: unknown, group: Options): unknown {
  // `gossip.rumor` is the only option that is either a word or a group.
  if (name === 'rumor') return group
  // An empty group sets nothing, so `Cluster.start` can report the invalid value.
  if (Object.keys(group).length === 0) return before
  throw new UsageError(`${name} is given both as an object and as another value`)
}

/** Combines two values of one option. Groups are merged, and any other new value replaces the earlier one. */
function mergeValues(name: string, before: unknown, value: unknown): unknown {
  if (!isRecord(value) || isUnset(before)) return value
  return isRecord(before) ? mergeOptions(before, value) : resolveTypeConflict(name, before, value)
}

/** Merges groups of options field by field. Fields of `over` win, unless they are undefined. */
export function mergeOptions(base: ClusterOptions, over: ClusterOptions): ClusterOptions {
  const merged = new Map<string, unknown>(Object.entries(base))
  for (const [name, value] of Object.entries(over)) {
    if (value !== undefined) merged.set(name, mergeValues(name, merged.get(name), value))
  }
  return Object.fromEntries(merged)
}

/** Parses a whole number as it is written in code and in the manual, such as `60_000` or `60,000`. */
export const parseWholeNumber = (text: string): number | undefined =>
  /^\d+(?:[_,]\d{3})*$/.test(text) ? Number(text.replace(/[_,]/g, '')) : undefined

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

/** The values NAME=VALUE of the flag `flag`. Warns of each name that is given with different values. */
export function readSettings(args: Args, flag: 'set' | 'limit'): [string, string][] {
  const settings = args.pairs(flag)
  for (const name of namesWithSeveralValues(settings))
    warn(`--${flag} ${plain(name)} was given more than once: the last value is used`)
  return settings
}

/** The options of each `--config` and then of each `--set`; later ones win. `Cluster.start` validates them. */
export function readConfig(args: Args): ClusterOptions {
  const files = args.texts('config').map(readConfigFile)
  const settings = readSettings(args, 'set').map(parseSetting)
  return [...files, ...settings].reduce<ClusterOptions>(mergeOptions, {})
}
