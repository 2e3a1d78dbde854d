import { type ChildProcess, spawn } from 'node:child_process'
import { fileURLToPath } from 'node:url'

const root = fileURLToPath(new URL('../..', import.meta.url))
/** The script of the command line. */
export const main: string = `${root}dist/cli.cjs`

/** The environment of an agent with keys, which needs a token, and of its commands. */
export const WITH_TOKEN = { HEARSAY_TOKEN: 'the-token-for-full-access' } as const

/** How a command ended. */
export interface Told {
  code: number | null
  stdout: string
  stderr: string
}

/** A command that runs. */
export interface Running {
  readonly process: ChildProcess
  readonly ended: Promise<Told>
  /** Resolves with everything printed once it matches; rejects if the command ends before. */
  printed(pattern: RegExp): Promise<string>
}

/** Starts `hearsay` with these arguments in a process of its own. */
export function start(
  args: readonly string[],
  env: Record<string, string> = {},
  input: string | Uint8Array = '',
): Running {
  const { HEARSAY_HTTP: _, HEARSAY_TOKEN: __, HEARSAY_READ_TOKEN: ___, ...rest } = process.env
  const child = spawn(process.execPath, [main, ...args], { cwd: root, env: { ...rest, ...env } })
  const told: Told = { code: null, stdout: '', stderr: '' }
  const waiting = new Set<() => void>()
  child.stdin.on('error', () => {})
  child.stdin.end(input)
  child.stdout.setEncoding('utf8').on('data', (data) => {
    told.stdout += data
    for (const look of waiting) look()
  })
  child.stderr.setEncoding('utf8').on('data', (data) => {
    told.stderr += data
  })
  const ended = new Promise<Told>((resolve, reject) => {
    child.on('error', reject)
    child.on('close', (code) => resolve({ ...told, code }))
  })
  const printed = (pattern: RegExp): Promise<string> =>
    new Promise((resolve, reject) => {
      const look = (): void => {
        if (!pattern.test(told.stdout)) return
        waiting.delete(look)
        resolve(told.stdout)
      }
      waiting.add(look)
      look()
      void ended.then(({ code, stdout, stderr }) =>
        reject(new Error(`ended with ${code}: ${stdout}${stderr}`)),
      )
    })
  return { process: child, ended, printed }
}

/** Runs `hearsay` with these arguments to its end. */
export function hearsay(
  args: readonly string[],
  env?: Record<string, string>,
  input?: string,
): Promise<Told> {
  return start(args, env, input).ended
}
