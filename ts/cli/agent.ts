import type { Cluster } from '../cluster.ts'
import { HearsayError } from '../common/errors.ts'
import { LEVELS, type Logger, withErrorsAsMessages } from '../common/log.ts'
import { COMMAND_TAG } from '../common/member.ts'
import { isLoopbackRejection } from '../members/loopback.ts'
import type { AccessOptions } from '../operation/http/access.ts'
import { findExposure, TOKEN_LENGTH_MIN, TOKEN_REMEDY } from '../operation/http/credentials.ts'
import type { ClusterOptions } from '../options/options.ts'
import { type Args, namesWithSeveralValues, parseAddress, UsageError } from './args.ts'
import type { Command, Context } from './command.ts'
import { CONFIG_OPTIONS, mergeOptions, parseWholeNumber, readConfig, readSettings } from './config.ts'
import { readKeys } from './keys-file.ts'
import { KeysFollower } from './keys-follower.ts'
import { formatLogLine } from './monitor.ts'
import { startReachable } from './reachable.ts'
import { paint } from './text.ts'
import { httpAddress, ignoredVariables, readTokenVariable } from './variables.ts'

/** The gossip port without `--bind`. */
const DEFAULT_PORT = 7946

/** The library logs these events at `debug`, to spare an application's log. They are an agent's main output. */
const MEMBERSHIP_EVENTS: ReadonlySet<string> = new Set([
  'memberJoined',
  'memberLeft',
  'memberRefuted',
  'memberRevived',
])

/** Holds log lines back while the agent starts, because the live web page's URL must be the first line of output. */
class HeldOutput {
  readonly #output: Context['output']
  #held: [line: { level: string }, text: string][] | undefined = []

  constructor(output: Context['output']) {
    this.#output = output
  }

  write<Line extends { level: string }>(line: Line, text: string): void {
    if (this.#held === undefined) this.#output(line, text)
    else this.#held.push([line, text])
  }

  release(): void {
    for (const line of this.#held ?? []) this.#output(...line)
    this.#held = undefined
  }

  /** Prints the warnings and errors of a start that has not finished, which may explain its failure. */
  printProblems(): void {
    for (const [line, text] of this.#held?.splice(0) ?? [])
      if (line.level === 'warn' || line.level === 'error') this.#output(line, text)
  }
}

/** A logger that prints lines at or above `--log-level`. */
function createLogger(args: Args, colour: boolean, lines: HeldOutput): Logger {
  const name = args.text('log-level') ?? 'info'
  const least = LEVELS.indexOf(name)
  if (least < 0) throw new UsageError(`--log-level must be one of ${LEVELS.join(', ')}, got '${name}'`)
  const write = (level: string) => (args: object, message: string) => {
    const { cluster, self, err, ...others } = args as Record<string, unknown>
    const fields = withErrorsAsMessages(err === undefined ? others : { ...others, error: err })
    const line = { at: Date.now(), level, message, fields }
    // Keep the cluster and member names, so that log collectors can tell agents apart. Lines that the agent
    // logs itself have neither.
    const by = self === undefined ? {} : { cluster, self }
    lines.write({ ...line, fields: { ...by, ...fields } }, formatLogLine(line, colour))
  }
  const logger: Logger = Object.fromEntries(LEVELS.slice(least).map((level) => [level, write(level)]))
  const { debug, info } = logger
  if (info === undefined) return logger
  return {
    ...logger,
    debug: (fields, message) => (MEMBERSHIP_EVENTS.has(message) ? info : debug)?.(fields, message),
  }
}

/** Parses `--limit NAME=NUMBER`. `Cluster.start` validates the names and ranges. */
function limitsFromArgs(args: Args): ClusterOptions['limits'] {
  const limits = readSettings(args, 'limit').map(([name, text]): [string, number] => {
    const value = parseWholeNumber(text)
    if (value === undefined) throw new UsageError(`--limit ${name} must be a whole number, got '${text}'`)
    return [name.replace(/^limits\./, ''), value]
  })
  return Object.fromEntries(limits)
}

/** The options of the member. A flag for one option overrides `--config` and `--set`. */
function clusterOptionsFromArgs(args: Args, keys: string[] | undefined): ClusterOptions {
  const [storage, seeds] = [args.text('storage'), args.texts('join')]
  const size = (name: string, min: number): number | undefined =>
    args.text(name) === undefined ? undefined : args.whole(name, min, min, 65_535)
  const given = mergeOptions(readConfig(args), {
    name: args.text('name'),
    cluster: args.text('cluster'),
    bind: args.text('bind'),
    advertise: args.text('advertise'),
    seeds: seeds.length === 0 ? undefined : seeds,
    tags: Object.fromEntries(args.pairs('tag')),
    keys,
    profile: args.text('profile') as ClusterOptions['profile'],
    locks: args.flag('manual-bootstrap') ? { bootstrap: 'manual' } : undefined,
    bootstrapExpect: size('bootstrap-expect', 1),
    deploymentSize: size('deployment-size', 0),
    storage: storage === undefined ? undefined : { path: storage },
    limits: limitsFromArgs(args),
  })
  return mergeOptions({ tags: { [COMMAND_TAG]: 'agent' } }, given)
}

const hasKeys = ({ keys }: ClusterOptions): boolean =>
  Array.isArray(keys) && keys.length > 0 && keys.join().trim() !== 'none'

/**
 * Reads the tokens of the HTTP API from the environment. `exposure` is the reason why one is required, if
 * any. `listen` checks the same, but only after the agent has joined, and names options instead of variables.
 */
function readTokens(exposure: string | undefined): AccessOptions {
  const [token, readToken] = [readTokenVariable('HEARSAY_TOKEN'), readTokenVariable('HEARSAY_READ_TOKEN')]
  if (token !== undefined && token === readToken)
    throw new UsageError('HEARSAY_READ_TOKEN must differ from HEARSAY_TOKEN')
  if ((token ?? readToken) === undefined) {
    // Omit both, because `listen` warns of a token that is undefined.
    if (exposure === undefined) return {}
    throw new UsageError(`${exposure}: set HEARSAY_TOKEN, for the agent and for commands. ${TOKEN_REMEDY}`)
  }
  for (const [name, value] of Object.entries({ HEARSAY_TOKEN: token, HEARSAY_READ_TOKEN: readToken })) {
    if (exposure === undefined || value === undefined || value.length >= TOKEN_LENGTH_MIN) continue
    throw new UsageError(
      `${name} must have at least ${TOKEN_LENGTH_MIN} characters: ${exposure}. ${TOKEN_REMEDY}`,
    )
  }
  return { token, readToken }
}

/**
 * Handles an agent's process signals, including those that arrive while it starts. The first SIGINT or
 * SIGTERM leaves the cluster gracefully, and the second stops the member immediately.
 *
 * SIGHUP reloads the keys file. If there is no keys file and the agent prints to a terminal, SIGHUP means
 * that the terminal was closed, so the agent leaves.
 */
class SignalHandler {
  readonly #log: Logger
  #cluster: Cluster | undefined
  #terminationSignalCount = 0
  #keysFollower: KeysFollower | undefined
  /** Whether a SIGHUP arrived before the member had started, so that the keys file must still be reloaded. */
  #isReloadDue = false

  constructor(log: Logger, keysFile: string | undefined) {
    this.#log = log
    for (const name of ['SIGINT', 'SIGTERM'] as const) process.on(name, () => this.#handleTermination(name))
    process.on('SIGHUP', () => {
      if (keysFile === undefined) {
        if (process.stdout.isTTY) this.#handleTermination('SIGHUP')
        else log.info?.({ signal: 'SIGHUP' }, 'there is no --keys-file to reload')
      } else if (this.#keysFollower !== undefined) this.#keysFollower.reload()
      else this.#isReloadDue = true
    })
  }

  #handleTermination(signal: NodeJS.Signals): void {
    this.#log.info?.({ signal }, this.#terminationSignalCount === 0 ? 'leaving' : 'stopping immediately')
    this.#terminationSignalCount++
    this.#leaveOrStop()
  }

  /** Whether a termination signal has arrived. */
  get began(): boolean {
    return this.#terminationSignalCount > 0
  }

  /** Sets the member once it has started, and acts on any signals that arrived during its start. */
  take(cluster: Cluster, keys: KeysFollower | undefined): void {
    this.#cluster = cluster
    this.#keysFollower = keys
    if (this.began) this.#leaveOrStop()
    else if (this.#isReloadDue) keys?.reload()
  }

  #leaveOrStop(): void {
    if (this.#terminationSignalCount > 1) void (this.#cluster?.stop() ?? process.exit(1))
    else this.#cluster?.leave().catch(() => {})
  }
}

/** Resolves when the member has left, and rejects if it has failed. */
async function untilStopped(cluster: Cluster, signals: SignalHandler, log: Logger): Promise<void> {
  let failure: Error | undefined
  for await (const event of cluster.events()) {
    if (event.type === 'nameConflict')
      throw new Error(`another live member already has the name ${event.member.name}`)
    // The member keeps running after other errors, such as storage errors.
    if (event.type !== 'error' || !(event.error instanceof HearsayError)) continue
    if (event.error.code === 'ERR_HEARSAY_INTERNAL' || isLoopbackRejection(event.error)) failure = event.error
  }
  if (failure !== undefined) throw failure
  if (!signals.began) log.info?.({}, 'left the cluster on an HTTP request')
}

/** Rethrows an error of `listen`. If the port is taken, adds how to choose another. */
function rethrowListenError(error: unknown): never {
  const taken =
    error instanceof HearsayError && (error.cause as NodeJS.ErrnoException | undefined)?.code === 'EADDRINUSE'
  if (!taken) throw error
  const message = `${error.message}; choose another port with --http HOST:PORT, or use port 0 for a free one`
  throw new HearsayError(error.code, message, { cause: error })
}

async function runAgent({ args, colour, output }: Context, lines: HeldOutput): Promise<void> {
  const url = httpAddress(args)
  const http = parseAddress(url.replace(/^http:\/\//, '').replace(/\/$/, ''), 'http')
  const log = createLogger(args, colour, lines)
  const keysFile = args.text('keys-file')
  const signals = new SignalHandler(log, keysFile)
  for (const tag of namesWithSeveralValues(args.pairs('tag')))
    log.warn?.({ tag }, 'this tag was given more than once: the last value is used')
  for (const ignored of ignoredVariables(args))
    log.warn?.(ignored, 'the agent does not read this variable: use the flag')
  const keys = keysFile === undefined ? undefined : readKeys(keysFile)
  const options = clusterOptionsFromArgs(args, keys)
  const tokens = readTokens(findExposure(http.host, hasKeys(options)))
  const cluster = await startReachable({ ...options, logger: log }, DEFAULT_PORT)
  try {
    signals.take(
      cluster,
      keysFile === undefined ? undefined : new KeysFollower(cluster, keysFile, keys ?? [], log),
    )
    const allowBackup = args.flag('allow-backup')
    const listening = await cluster.listen({ ...http, ...tokens, allowBackup }).catch((error) => {
      return signals.began ? undefined : rethrowListenError(error)
    })
    if (listening === undefined) return
    const { url } = listening
    const { name, address } = cluster.self
    output(
      { url, name, address, pid: process.pid },
      `${paint(url, 'strong', colour)} member ${name} at ${address}\n`,
    )
    lines.release()
    await untilStopped(cluster, signals, log)
  } finally {
    await cluster.leave()
  }
}

const agent: Command = {
  name: 'agent',
  usage: '[--name NAME] [--bind HOST:PORT] [--join HOST:PORT]...',
  summary: 'runs a standalone member until Ctrl-C, SIGTERM or hearsay leave',
  details: [
    '--set overrides --config, and the other flags override both.',
    'If HEARSAY_TOKEN is set, the HTTP API requires it. A token is mandatory if the agent has keys, or if --http is not a loopback address.',
    'HEARSAY_READ_TOKEN is a second, read-only token for Prometheus and the live page.',
    'Ctrl-C or SIGTERM starts a graceful leave, and a second signal stops the member immediately. SIGHUP reloads the keys file.',
  ].join('\n'),
  options: {
    name: { value: 'NAME', help: 'member name, unique in the cluster; default <hostname>-<random>' },
    bind: {
      value: 'HOST:PORT',
      help: 'address for gossip, UDP and TCP; default 127.0.0.1:7946, or 0.0.0.0:7946 if the seeds need it',
    },
    advertise: {
      value: 'HOST:PORT',
      help: 'address that other members connect to, if it differs from --bind',
    },
    join: { multiple: true, value: 'HOST:PORT', help: 'seed address; may be repeated' },
    tag: { multiple: true, value: 'KEY=VALUE', help: 'a tag; may be repeated' },
    cluster: { value: 'NAME', help: 'cluster label; members with a different label are ignored' },
    'keys-file': {
      value: 'FILE',
      help: 'encryption keys, one per line; the first encrypts; key rotation updates the file',
    },
    storage: { value: 'FOLDER', help: 'directory that persists the state across restarts' },
    limit: {
      multiple: true,
      value: 'NAME=NUMBER',
      help: 'a field of the option limits, such as valueBytesMax=4194304; may be repeated',
    },
    ...CONFIG_OPTIONS,
    profile: { value: 'NAME', help: 'local, lan (default) or wan' },
    'bootstrap-expect': { value: 'N', help: 'members that must meet to form a new cluster; default 1' },
    'deployment-size': { value: 'N', help: 'the most members that ever run together; default not fixed' },
    'manual-bootstrap': { help: 'grants no locks before hearsay bootstrap-locks has run on one member' },
    http: { value: 'HOST:PORT', help: 'address of the HTTP API; default HEARSAY_HTTP or 127.0.0.1:7947' },
    'allow-backup': { help: 'enable hearsay backup and restore, which read and write all namespaces' },
    'log-level': { value: 'LEVEL', help: 'minimum level: debug, info (default), warn, error' },
  },
  async run(context) {
    const lines = new HeldOutput(context.output)
    try {
      await runAgent(context, lines)
    } finally {
      lines.printProblems()
    }
  },
}

export const agentCommands: readonly Command[] = [agent]
