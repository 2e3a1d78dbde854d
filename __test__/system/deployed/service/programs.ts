// Finds and runs the programs of a deployment.
import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process'
import { existsSync, readdirSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { which } from '../../../../scripts/build/tools.mjs'
import { until } from '../../../support/until.mjs'

const DEBIAN_PACKAGES = {
  haproxy: 'haproxy',
  'redis-server': 'redis-server',
  'redis-cli': 'redis-server',
  initdb: 'postgresql',
  postgres: 'postgresql',
  psql: 'postgresql',
}
type Program = keyof typeof DEBIAN_PACKAGES

/** Debian keeps PostgreSQL's server out of `PATH`, in one directory for each version. */
const POSTGRES = '/usr/lib/postgresql'
const versions = existsSync(POSTGRES) ? readdirSync(POSTGRES) : []
const find = (program: string) =>
  which(program, '/usr/sbin', ...versions.map((one) => `${POSTGRES}/${one}/bin`))

export const pathOf = (program: Program): string => find(program) ?? program

/** Names the missing programs and how to install them, or returns undefined if none is missing. */
export function missingPrograms(needsRedis: boolean): string | undefined {
  const missing = Object.entries(DEBIAN_PACKAGES).filter(
    ([program, from]) => (needsRedis || from !== 'redis-server') && find(program) === undefined,
  )
  if (missing.length === 0) return undefined
  const packages = new Set(missing.map(([, from]) => from))
  return `${missing.map(([program]) => program).join(', ')} not found; on Debian, run: apt-get install ${[...packages].join(' ')}`
}

const running = new Set<Daemon>()
process.on('exit', () => {
  for (const daemon of running) void daemon.kill()
})

/** A child process that does not outlive this process. */
export class Daemon {
  readonly child: ChildProcess
  /** Resolves to the exit code or signal. */
  readonly exited: Promise<number | string>
  readonly #name: string
  readonly #killSignal: NodeJS.Signals | number
  #output = ''

  constructor(
    name: string,
    [program = '', ...args]: string[],
    { onLine, ...options }: SpawnOptions & { onLine?: (line: string) => void } = {},
  ) {
    const child = spawn(program, args, { ...options, stdio: ['ignore', 'pipe', 'pipe'] })
    this.child = child
    this.#name = name
    this.#killSignal = options.killSignal ?? 'SIGKILL'
    running.add(this)
    this.exited = new Promise((resolve) =>
      child.once('close', (code, signal) => resolve(code ?? `${signal}`)),
    )
    void this.exited.then(() => running.delete(this))
    for (const input of [child.stdout, child.stderr])
      createInterface({ input }).on('line', (line) => {
        this.#output = `${this.#output}\n${line}`.slice(-3_000)
        onLine?.(line)
      })
  }

  /** Waits until `probe` resolves to true. Rejects with the process's output if it exits first. */
  async ready(probe: () => Promise<boolean>): Promise<void> {
    const isReady = async () => {
      if (!running.has(this)) throw new Error(`${this.#name} exited:${this.#output}`)
      return (await probe().catch(() => false)) || this.#output
    }
    await until(`${this.#name} is ready`, 120_000, isReady, 200)
  }

  async kill(): Promise<void> {
    this.child.kill(this.#killSignal)
    await this.exited
  }
}

/** Whether the service at this `ip:port` passes its readiness probe. */
export const passesProbe = async (address: string): Promise<boolean> =>
  (await fetch(`http://${address}/readyz`, { method: 'HEAD', signal: AbortSignal.timeout(5_000) })).ok
