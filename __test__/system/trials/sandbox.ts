// Runs a plan in user, network, mount and PID namespaces of its own. That needs no root, and leaves no
// process, interface or mount behind.
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { build } from 'esbuild'
import type { Tallies, Violation } from './checks/verdict.ts'
import type { Plan } from './plan.ts'

const path = (relative: string): string => fileURLToPath(new URL(relative, import.meta.url))
const ROOT = path('../../..')
const UNSHARE = ['--map-root-user', '--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc']
// The system's directories come first, because npm adds a program `nft` to the path that is not nftables.
const PATH = `/usr/sbin:/sbin:${process.env.PATH}`
// With extra certificates, Node.js takes twice the CPU time to start.
const env = { ...process.env, PATH, NODE_EXTRA_CA_CERTS: undefined }
/** The packages that the application and the library's integrations load. */
const PEERS = ['express-session', 'express-rate-limit', 'socket.io', 'socket.io-adapter', 'socket.io-client']

/** The results of `install`. */
export interface Programs {
  current: string
  /** The application with the previous release, for the older members of a plan. */
  previous?: string | undefined
}

export interface Job {
  plan: Plan
  programs: Programs
  /** An empty directory. After a violation, it has the journals and `history.json`. */
  directory: string
  /** The command that repeats this run, for the report. */
  command: string
}

export interface Result {
  violations: Violation[]
  tallies: Tallies
  lines: string[]
}

/** Runs shell commands in a sandbox. Returns why one failed, or undefined. */
function failureOf(commands: string[]): string | undefined {
  const line = [...UNSHARE, 'sh', '-ec', commands.join('\n')]
  const { error, status, stderr } = spawnSync('unshare', line, { env, encoding: 'utf8' })
  return status === 0 ? undefined : (error?.message ?? stderr.trim())
}

/** Why a run cannot have delay between its hosts here, or undefined if it can. */
export function delayObstacle(): string | undefined {
  const failure = failureOf([
    'command -v vde_switch',
    'command -v wirefilter',
    'ip tuntap add probe mode tap',
  ])
  return failure === undefined
    ? undefined
    : `needs vde-switch, vde-wirefilter and access to /dev/net/tun. ${failure}`.trim()
}

/** Why the sandbox cannot be created here, or undefined if it can. */
export function obstacle(): string | undefined {
  if (process.platform !== 'linux') return `no network namespaces on ${process.platform}`
  const probe = [
    'mount -t tmpfs tmpfs /run',
    'ip netns add probe',
    'ip link add name lan type bridge',
    'ip link add name end type veth',
    'ip netns exec probe nft add table inet probe',
    'ip netns exec probe mount --bind /run /sys/fs/cgroup',
    'test -e /proc/self/schedstat',
  ]
  const failure = failureOf(probe)
  return failure === undefined ? undefined : `needs user namespaces, iproute2 and nftables: ${failure}`
}

/**
 * Installs the application in `directory`, with the library in `from`: a tarball or a built directory.
 * Returns its program.
 */
export async function install(
  directory: string,
  from = ROOT,
  source = path('./app/member.ts'),
): Promise<string> {
  const library = join(directory, 'node_modules', 'hearsay')
  const isDirectory = statSync(from).isDirectory()
  mkdirSync(isDirectory ? join(library, '..') : library, { recursive: true })
  if (isDirectory) symlinkSync(from, library)
  else execFileSync('tar', ['-xzf', from, '-C', library, '--strip-components=1'])
  for (const name of PEERS) symlinkSync(join(ROOT, 'node_modules', name), join(library, '..', name))
  // Members start often, and a CommonJS bundle starts fastest.
  const outfile = join(directory, 'member.cjs')
  await build({
    entryPoints: [source],
    outfile,
    bundle: true,
    platform: 'node',
    format: 'cjs',
    define: { 'import.meta.url': JSON.stringify(pathToFileURL(outfile)) },
    external: ['hearsay', ...PEERS],
  })
  return outfile
}

/** Runs a script with `argument` as JSON. Returns its exit code, or the signal that killed it. */
export async function runInSandbox(script: string, argument: object): Promise<number | string> {
  const line = [...UNSHARE, process.execPath, script, JSON.stringify(argument)]
  const child = spawn('setpriv', ['--pdeathsig', 'KILL', 'unshare', ...line], {
    cwd: ROOT,
    env,
    stdio: ['ignore', 2, 2],
  })
  const [code, signal] = await once(child, 'exit')
  return code ?? signal
}

export async function runSandboxed(job: Job): Promise<Result> {
  const code = await runInSandbox(path('./sandboxed.ts'), job)
  if (code !== 0) throw new Error(`the run of seed ${job.plan.seed} exited with ${code}`)
  return JSON.parse(readFileSync(join(job.directory, 'result.json'), 'utf8')) as Result
}
