// Starts the command of `hearsay lock`. On Windows, programs such as `npm` are batch files, which only
// cmd.exe can run.
import { type ChildProcess, type SpawnOptions, spawn, spawnSync } from 'node:child_process'
import { statSync } from 'node:fs'
import { win32 } from 'node:path'
import { attempt, messageOf } from '../common/errors.js'
import { CommandFailed } from './args.js'

const RUNNABLE_EXTENSION = /\.(?:com|exe|bat|cmd)$/i
const BATCH_EXTENSION = /\.(?:bat|cmd)$/i

const isFile = (path: string): boolean => attempt(() => statSync(path).isFile()) === true

/** The batch file that cmd.exe would run for this name; undefined if it would run a program, or nothing. */
export function findBatchFile(
  name: string,
  env: NodeJS.ProcessEnv,
  cwd: string,
  exists: (path: string) => boolean = isFile,
): string | undefined {
  const extensions = (env.PATHEXT ?? '.COM;.EXE;.BAT;.CMD')
    .split(';')
    .filter((one) => RUNNABLE_EXTENSION.test(one))
  const names = RUNNABLE_EXTENSION.test(name) ? [name] : extensions.map((extension) => name + extension)
  const here = env.NoDefaultCurrentDirectoryInExePath === undefined ? [cwd] : []
  const onPath = (env.PATH ?? '').split(';').map((directory) => directory.replaceAll('"', ''))
  const directories = /[\\/:]/.test(name) ? [cwd] : [...here, ...onPath.filter((one) => one !== '')]
  const found = directories
    .flatMap((directory) => names.map((one) => win32.resolve(cwd, directory, one)))
    .find((path) => exists(path))
  return found !== undefined && BATCH_EXTENSION.test(found) ? found : undefined
}

/**
 * Quotes an argument for cmd.exe, and for the program to which a batch file passes it. Quotes are doubled.
 * `%` has no escape, so each is followed by an empty substring of `%cd%`, which prevents variable expansion.
 */
function quoteForCmd(word: string): string {
  if (/[\r\n]/.test(word)) throw new Error('a batch file cannot receive an argument with a line break')
  // Leave plain words unquoted, because scripts compare them literally, as in `if %1==build`.
  if (/^[\w#$*+./:?@\\-]*[\w#$*+./:?@-]$/.test(word)) return word
  const escaped = word.replace(/\\+/g, (run, at) =>
    (word[at + run.length] ?? '"') === '"' ? run + run : run,
  )
  return `"${escaped.replaceAll('"', '""').replaceAll('%', '%%cd:~,%')}"`
}

/**
 * The arguments with which cmd.exe runs a batch file, without AutoRun commands and without expanding
 * `!NAME!`.
 */
export function batchArguments(file: string, args: readonly string[]): string[] {
  const script = `"${file.replaceAll('%', '%%cd:~,%')}"`
  return ['/d', '/e:on', '/v:off', '/s', '/c', `"${[script, ...args.map(quoteForCmd)].join(' ')}"`]
}

function startOnWindows(name: string, args: readonly string[], options: SpawnOptions): ChildProcess {
  const system = (program: string): string =>
    win32.join(process.env.SystemRoot ?? 'C:\\Windows', 'System32', program)
  // Only `process.env` matches names such as `Path` case-insensitively, and a copy of it does not.
  const batch = findBatchFile(name, process.env, process.cwd())
  const child =
    batch === undefined
      ? spawn(name, args, options)
      : spawn(system('cmd.exe'), batchArguments(batch, args), { ...options, windowsVerbatimArguments: true })
  const killCommand = child.kill.bind(child)
  // Killing only the command would leave the programs that it started running without the lock.
  child.kill = (signal) => {
    if (child.exitCode !== null || child.signalCode !== null) return false
    const { status } = spawnSync(system('taskkill.exe'), ['/pid', String(child.pid), '/t', '/f'])
    return status === 0 || killCommand(signal)
  }
  return child
}

/** Starts a command with this process's standard streams. No shell interprets its arguments. */
export function startCommand(name: string, args: readonly string[], options: SpawnOptions): ChildProcess {
  const start = process.platform === 'win32' ? startOnWindows : spawn
  try {
    return start(name, args, { ...options, stdio: 'inherit' })
  } catch (error) {
    throw new CommandFailed(`${name} could not be started: ${messageOf(error)}`)
  }
}
