import { parseArgs } from 'node:util'
import { messageOf } from '../common/errors.ts'
import { Args, didYouMean, namesWithSeveralValues, UsageError } from './args.ts'
import type { Client } from './client.ts'
import { warn } from './input.ts'

/** The syntax and help of one command-line option. */
export interface OptionSpec {
  readonly multiple?: boolean
  readonly short?: string
  /** The value's placeholder in the help, such as `FILE`. Without it, the option is a flag. */
  readonly value?: string
  readonly help: string
}

/** The parsed arguments, the HTTP client and the output functions that a command runs with. */
export interface Context {
  readonly args: Args
  /** The positional arguments after the command's name. */
  readonly words: readonly string[]
  /** Whether `--json` is set. */
  readonly json: boolean
  /** Whether the output may have colours. */
  readonly colour: boolean
  /** The HTTP client for the running member. */
  readonly client: Client
  /** Writes to stdout. */
  print(text: string): void
  /** Writes one JSON value on a line of its own. */
  printJson(value: unknown): void
  /** Prints `value` as JSON with `--json`, and `text` otherwise. */
  output(value: unknown, text: string): void
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal
}

/** A command of the command line. */
export interface Command {
  /** One or two words, such as `keys install`. */
  readonly name: string
  /** The arguments as the help shows them; default none. */
  readonly usage?: string
  /** What the command does, for the list of all commands. */
  readonly summary: string
  /** Further text for this command's own help. */
  readonly details?: string
  readonly options?: Readonly<Record<string, OptionSpec>>
  /** Set if the command needs no running member, and so takes no `--http`. */
  readonly local?: true
  /** How many arguments the command takes; default none. */
  readonly arguments?: readonly [min: number, max: number]
  run(context: Context): Promise<void>
}

/** Options of every command. */
export const COMMON_OPTIONS: Readonly<Record<string, OptionSpec>> = {
  http: { value: 'URL', help: 'HTTP address of a running member; default HEARSAY_HTTP or 127.0.0.1:7947' },
  json: { help: 'print JSON' },
  help: { short: 'h', help: 'show this help' },
}

type Token = NonNullable<ReturnType<typeof parseArgs>['tokens']>[number]

/** Warns of each flag that takes one value, but was given several. */
function warnOfRepeatedFlags(tokens: readonly Token[], specs: Readonly<Record<string, OptionSpec>>): void {
  const values = tokens
    .filter((token) => token.kind === 'option')
    .filter(({ name }) => specs[name]?.multiple !== true)
    .map(({ name, value = '' }) => [name, value] as const)
  for (const name of namesWithSeveralValues(values))
    warn(`--${name} was given more than once: the last value is used`)
}

/** Parses a command's arguments, and warns of repeated flags. Throws a `UsageError`. */
export function parse(command: Command, argv: readonly string[]): { given: Args; words: string[] } {
  const { name: commandName, usage = '', arguments: [min, max] = [0, 0] } = command
  const specs = { ...COMMON_OPTIONS, ...command.options }
  const options = Object.fromEntries(
    Object.entries(specs).map(([name, { value, help: _, ...rest }]) => {
      return [name, { type: value === undefined ? ('boolean' as const) : ('string' as const), ...rest }]
    }),
  )
  let parsed: { values: Record<string, unknown>; positionals: string[]; tokens: Token[] }
  try {
    parsed = parseArgs({ args: [...argv], options, allowPositionals: true, tokens: true })
  } catch (error) {
    const message = messageOf(error).replace(/\. To specify.*$/s, '')
    const [, name] = /^Unknown option '--([^']+)'/.exec(message) ?? []
    const hint = name === undefined ? '' : didYouMean(name, Object.keys(specs), '--')
    const isArgument = hint === '' && max > 0 && message.startsWith('Unknown option')
    const dashes = '; write -- before an argument that begins with -'
    throw new UsageError(`${message}${isArgument ? dashes : hint}`)
  }
  const { values, positionals: words } = parsed
  if (values.help !== true && (words.length < min || words.length > max)) {
    throw new UsageError(
      words.length < min
        ? `${commandName} needs ${usage.split(' [')[0]}`
        : `${commandName} does not take '${words[max]}'`,
    )
  }
  warnOfRepeatedFlags(parsed.tokens, specs)
  return { given: new Args(values), words }
}
