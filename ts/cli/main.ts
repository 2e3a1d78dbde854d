#!/usr/bin/env node
import { codeOf, isError, messageOf } from '../common/errors.ts'
import { plain, plainJson, plainLines } from '../common/plain.ts'
import { variable } from '../options/environment.ts'
import { didYouMean, UsageError } from './args.ts'
import { Client, ErrorResponse } from './client.ts'
import { COMMON_OPTIONS, type Command, type Context, type OptionSpec, parse } from './command.ts'
import { COMMAND_GROUPS } from './groups.ts'
import { hasColour, paint } from './text.ts'
import { httpAddress } from './variables.ts'

/** Maps the command names of similar tools to hearsay's, for hints in errors. */
const COMMAND_SYNONYMS: Readonly<Record<string, string>> = {
  status: 'members',
  list: 'members',
  ls: 'members',
  nodes: 'members',
  start: 'agent',
  run: 'agent',
  stop: 'leave',
  get: 'kv get',
  set: 'kv set',
  put: 'kv set',
  delete: 'kv delete',
  rm: 'kv delete',
  broadcast: 'event',
  send: 'event',
  ask: 'query',
  log: 'monitor',
  logs: 'monitor',
  bigkeys: 'memory',
  du: 'memory',
  top: 'topics',
  sub: 'follow',
  subscribe: 'follow',
  tail: 'follow',
  slowlog: 'slow',
  'kv put': 'kv set',
  'kv rm': 'kv delete',
  'kv del': 'kv delete',
  'kv ls': 'kv list',
  export: 'kv export',
  import: 'kv import',
  dump: 'backup',
  snapshot: 'backup',
  'keys add': 'keys install',
  'keys generate': 'keygen',
}

const TIME_HELP =
  '\nTIME is a number with the unit ms, s, m, h or d. A number without a unit means seconds.\n'

const colour = hasColour(process.stdout)
/** Name of the command once it is known, so that errors can point to its help. */
let commandName: string | undefined

function formatOptionHelp(options: Readonly<Record<string, OptionSpec>>): string {
  const lines = Object.entries(options).map(([name, { short, value, help }]) => {
    const text = `${short === undefined ? '' : `-${short}, `}--${name}${value === undefined ? '' : ` ${value}`}`
    return [text, help] as const
  })
  const width = Math.max(...lines.map(([text]) => text.length))
  return lines.map(([text, help]) => `  ${text.padEnd(width)}  ${help}\n`).join('')
}

async function help(): Promise<string> {
  let text = 'hearsay: run, watch and control a cluster\n\nUsage: hearsay COMMAND [OPTIONS]\n'
  for (const [title, load] of COMMAND_GROUPS) {
    text += `\n${paint(title, 'strong', colour)}\n`
    for (const { name, summary } of await load()) text += `  ${name.padEnd(14)}  ${summary}\n`
  }
  const hint = 'hearsay COMMAND --help shows the arguments and options of one command.'
  return `${text}\n${paint('Every command', 'strong', colour)}\n${formatOptionHelp(COMMON_OPTIONS)}\n${hint}\n`
}

function commandHelp({ name, usage = '', summary, details, options, local }: Command): string {
  const ownOptions =
    options === undefined ? '' : `\n${paint('Options', 'strong', colour)}\n${formatOptionHelp(options)}`
  const { http, ...rest } = COMMON_OPTIONS
  const common = local || options?.http !== undefined || http === undefined ? rest : { http, ...rest }
  const commonOptions = `\n${paint('Every command', 'strong', colour)}\n${formatOptionHelp(common)}`
  const text = `${summary[0]?.toUpperCase()}${summary.slice(1)}.\n${details === undefined ? '' : `${details}\n`}`
  const hasTime = Object.values(options ?? {}).some(({ value }) => value === 'TIME')
  return `Usage: hearsay ${name} ${usage}\n\n${text}${ownOptions}${hasTime ? TIME_HELP : ''}${commonOptions}`
}

const allCommands = async (): Promise<Command[]> =>
  (await Promise.all(COMMAND_GROUPS.map(([, load]) => load()))).flat()

/** The help of all commands whose name begins with a word, such as `keys`. */
async function subcommandsHelp(word: string): Promise<string | undefined> {
  const family = (await allCommands()).filter(({ name }) => name.startsWith(`${word} `))
  const lines = family.map(
    ({ name, usage = '', summary }) => `  ${`hearsay ${name} ${usage}`.trimEnd()}\n      ${summary}\n`,
  )
  return lines.length === 0 ? undefined : `Usage:\n${lines.join('')}`
}

/** Finds the command that the arguments start with. `rest` has the arguments after its name. */
async function findCommand(argv: readonly string[]): Promise<{ command: Command; rest: readonly string[] }> {
  const commands = await allCommands()
  const [first = '', second] = argv
  const two = argv.slice(0, 2).join(' ')
  const command = commands.find(({ name }) => name === two) ?? commands.find(({ name }) => name === first)
  if (command !== undefined) return { command, rest: argv.slice(command.name.split(' ').length) }
  const names = commands.map(({ name }) => name)
  const family = names.filter((name) => name.startsWith(`${first} `))
  if (family.length > 0 && (second === undefined || second.startsWith('-')))
    throw new UsageError(`hearsay ${first} needs one of: ${family.join(', ')}`)
  const typed = family.length > 0 ? two : first
  const known = Object.hasOwn(COMMAND_SYNONYMS, typed) ? COMMAND_SYNONYMS[typed] : undefined
  const firstWords = [...new Set(names.flatMap((name) => [name, name.split(' ')[0] ?? '']))]
  const hint =
    known === undefined
      ? didYouMean(typed, family.length > 0 ? family : firstWords)
      : `; did you mean '${known}'?`
  throw new UsageError(`there is no command '${typed}'${hint}`)
}

/** Returns a signal that the first Ctrl-C aborts. Until this is called, Ctrl-C terminates the process. */
function abortOnCtrlC(): AbortSignal {
  const controller = new AbortController()
  process.once('SIGINT', () => controller.abort())
  return controller.signal
}

/**
 * Splits off `--http` and `--json` if they come before the command's name, as in `hearsay --json members`.
 */
function splitLeadingOptions(argv: readonly string[]): [options: readonly string[], rest: readonly string[]] {
  const [, name = '', hasValue] = /^--(http|json)(?:$|(=))/.exec(argv[0] ?? '') ?? []
  if (name === '') return [[], argv]
  const count = COMMON_OPTIONS[name]?.value === undefined || hasValue ? 1 : 2
  const [more, rest] = splitLeadingOptions(argv.slice(count))
  return [[...argv.slice(0, count), ...more], rest]
}

const VERSION_FLAGS: readonly string[] = ['--version', '-v', '-V']

const isHelp = (word: string | undefined): boolean => word === '--help' || word === '-h'

async function run(args: readonly string[]): Promise<void> {
  const [leading, all] = splitLeadingOptions(args)
  const print = (text: string): void => void process.stdout.write(text)
  // Treat `help kv set` as `kv set --help`.
  const argv = all[0] === 'help' && all.length > 1 ? [...all.slice(1), '--help'] : all
  if (argv.length === 0 || argv[0] === 'help' || isHelp(argv[0])) {
    print(await help())
    if (argv.length === 0) process.exitCode = 2
    return
  }
  const family = isHelp(argv[1]) ? await subcommandsHelp(argv[0] ?? '') : undefined
  if (family !== undefined) return print(family)
  const { command, rest } = await findCommand(
    VERSION_FLAGS.includes(argv[0] ?? '') ? ['version', ...argv.slice(1)] : argv,
  )
  commandName = command.name
  const { given: options, words } = parse(command, [...leading, ...rest])
  if (options.flag('help')) return print(commandHelp(command))
  let signal: AbortSignal | undefined
  const context: Context = {
    args: options,
    words,
    json: options.flag('json'),
    colour: colour && !options.flag('json'),
    client: new Client(
      httpAddress(options),
      variable('HEARSAY_TOKEN') ?? variable('HEARSAY_READ_TOKEN'),
      () => context.signal,
    ),
    print,
    printJson: (value) => print(`${plainJson(value)}\n`),
    output: (value, text) => (context.json ? context.printJson(value) : print(text)),
    get signal() {
      signal ??= abortOnCtrlC()
      return signal
    },
  }
  try {
    await command.run(context)
  } catch (error) {
    // Ctrl-C is the normal way to stop a streaming command, so print no error.
    if (signal?.aborted) process.exitCode = 130
    else throw error
  }
}

/**
 * Exits quietly when the reader of stdout has gone, as with `| head`. An agent continues without its log,
 * because a closed pipe or a full disk is no reason to leave the cluster.
 */
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  if (commandName === 'agent') return
  // These commands fail by themselves if they cannot write all their data.
  if (commandName === 'backup' || commandName === 'kv export') return
  if (error.code === 'EPIPE') process.exit(0)
  process.stderr.write(`hearsay: the output cannot be written: ${error.message}\n`, () => process.exit(1))
})
// A failure of stderr cannot be reported anywhere.
process.stderr.on('error', () => {})

function exitWithError(error: unknown): void {
  const json = process.argv.includes('--json')
  const message = messageOf(error)
  const code = isError(error) && 'code' in error ? { code: String(error.code) } : {}
  // An option that `Cluster.start` rejects came from the command line, so it is a usage error.
  const usage = error instanceof UsageError || codeOf(error) === 'ERR_HEARSAY_OPTION'
  process.exitCode = usage ? 2 : 1
  if (message !== '' && json) process.stderr.write(`${plainJson({ error: { ...code, message } })}\n`)
  // Escape line breaks too in an error from a member, because it can quote an untrusted value.
  else if (message !== '')
    process.stderr.write(`hearsay: ${(error instanceof ErrorResponse ? plain : plainLines)(message)}\n`)
  if (usage && !json) {
    const hint =
      commandName === undefined
        ? "'hearsay --help' lists the commands"
        : `'hearsay ${commandName} --help' shows its usage`
    process.stderr.write(`${hint}\n`)
  }
  // Exit explicitly, because a partly started agent or an open stream would keep the process alive.
  process.stdout.write('', () => process.exit())
}

run(process.argv.slice(2)).catch(exitWithError)
