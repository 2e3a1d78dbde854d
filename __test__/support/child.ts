import { spawn } from 'node:child_process'
import { pathToFileURL } from 'node:url'
import { bundle } from './bundle.ts'

/** How a child process ended. `code` is null if it was still alive after the time and had to be killed. */
export interface Ended {
  code: number | null
  signal: NodeJS.Signals | null
  stdout: string
  stderr: string
}

const entry = new URL('../../ts/index.ts', import.meta.url)
const built = new URL('../../dist/index.js', import.meta.url)

/** How to run a child. */
export interface ChildOptions {
  /** Killed after this; default 60,000. */
  withinMs?: number
  /** Killed so long after it first printed something. */
  aliveMs?: number
  nodeArguments?: string[]
  /** Loads the library from `dist`. The bundle that is used otherwise imports Node's modules eagerly. */
  fromDist?: boolean
  /** Arguments of the script. */
  arguments?: string[]
  /** Nobody reads what it writes to stderr, as after the end of a program behind a pipe. */
  closesStderr?: boolean
  /** Longest file it may write, in blocks of 512 bytes. */
  fileBlocksMax?: number
  /** How many files it may have open. */
  filesMax?: number
}

/** Runs a script, with `Cluster` imported, in a Node of its own. */
export async function child(script: string, options: ChildOptions = {}): Promise<Ended> {
  const { withinMs = 60_000, aliveMs, nodeArguments = [], fileBlocksMax, filesMax } = options
  const limits = [fileBlocksMax && `ulimit -f ${fileBlocksMax};`, filesMax && `ulimit -n ${filesMax};`]
  const limit = limits.filter(Boolean).join(' ')
  // A script that imports TypeScript files must share their copy of the library.
  const importsSources = /\.ts['"]/.test(script)
  const library = options.fromDist ? built : importsSources ? entry : pathToFileURL(await bundle(entry))
  const source = `import { Cluster } from ${JSON.stringify(library.href)}\n${script}`
  const args = [...nodeArguments, '--input-type=module', '--eval', source]
  args.push(...(options.arguments === undefined ? [] : ['--', ...options.arguments]))
  return new Promise((resolve, reject) => {
    const cwd = new URL('../..', import.meta.url)
    const node =
      limit === ''
        ? spawn(process.execPath, args, { cwd })
        : spawn('sh', ['-c', `${limit} exec "$0" "$@"`, process.execPath, ...args], { cwd })
    let [stdout, stderr] = ['', '']
    const kill = (): boolean => node.kill('SIGKILL')
    let alive: NodeJS.Timeout | undefined
    node.stdout.setEncoding('utf8').on('data', (data) => {
      stdout += data
      if (aliveMs !== undefined) alive ??= setTimeout(kill, aliveMs)
    })
    node.stderr.setEncoding('utf8').on('data', (data) => {
      stderr += data
    })
    if (options.closesStderr) node.stderr.destroy()
    const timer = setTimeout(kill, withinMs)
    node.on('error', reject)
    node.on('close', (code, signal) => {
      clearTimeout(timer)
      clearTimeout(alive)
      resolve({ code, signal, stdout, stderr })
    })
  })
}
