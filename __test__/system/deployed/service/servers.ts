// The processes of the service, managed as the example's systemd unit does.
import { randomBytes } from 'node:crypto'
import { appendFileSync } from 'node:fs'
import { join } from 'node:path'
import { must, temporary } from '../../../../scripts/build/tools.mjs'
import { freePort } from '../../../support/ports.mjs'
import { type Counts, countLogLine, JOB_INTERVAL_MS, timeOfDay } from './counts.ts'
import { FIRST_HOSTS, type Host, type Network, nameOf } from './network.ts'
import { Daemon, passesProbe } from './programs.ts'
import type { RedisGroup } from './sentinel.ts'

/** `TimeoutStopSec` of wiki.service. */
const STOP_TIMEOUT_MS = 30_000

export const newSecret = (): string => randomBytes(32).toString('base64')

type Ports = Record<'http' | 'cluster' | 'admin', number>

interface Setup {
  project: string
  network: Network
  databaseUrl: string
  /** If set, the servers run the twin. */
  redis: RedisGroup | undefined
  logFile: string
}

export class Servers {
  /** The encryption keys of the servers that start next. */
  keys = [newSecret()]
  /** Where warnings are counted, while the service has users. */
  counts: Counts | undefined
  readonly ports: [Ports, Ports, Ports, Ports]
  readonly network: Network
  readonly redis: RedisGroup | undefined
  readonly #setup: Setup
  readonly #running = new Map<Host, Daemon>()
  readonly #storage = temporary('storage')
  readonly #secrets = { HEARSAY_TOKEN: newSecret(), SESSION_SECRET: newSecret() }

  static async create(setup: Setup): Promise<Servers> {
    const ports = async () => ({ http: await freePort(), cluster: await freePort(), admin: await freePort() })
    return new Servers(setup, await Promise.all([ports(), ports(), ports(), ports()]))
  }

  private constructor(setup: Setup, ports: Servers['ports']) {
    this.#setup = setup
    this.ports = ports
    this.network = setup.network
    this.redis = setup.redis
  }

  /** The `ip:port` of one of a host's listeners. */
  addressOf(host: Host, listener: keyof Ports): string {
    return `${this.network.addressOf(host)}:${this.ports[host][listener]}`
  }

  /** Resolves when the server is ready. */
  async start(host: Host): Promise<void> {
    const { project, network, databaseUrl, redis } = this.#setup
    const [name, ports] = [nameOf(host), this.ports[host]]
    const env = {
      ...this.#secrets,
      PATH: process.env.PATH,
      NODE_ENV: 'production',
      HOST: network.addressOf(host),
      PORT: String(ports.http),
      CLUSTER_PORT: String(ports.cluster),
      ADMIN_PORT: String(ports.admin),
      HEARSAY_NAME: name,
      HEARSAY_SEEDS: FIRST_HOSTS.map((seed) => this.addressOf(seed, 'cluster')).join(),
      HEARSAY_BOOTSTRAP_EXPECT: '2',
      HEARSAY_KEYS: this.keys.join(),
      STATE_DIRECTORY: join(this.#storage, name),
      REPORT_SCHEDULE: `*/${JOB_INTERVAL_MS / 1_000} * * * * *`,
      DATABASE_URL: databaseUrl,
      // Each server asks the sentinel on its own host first.
      SENTINELS: redis && FIRST_HOSTS.map((next) => redis.sentinels[(host + next) % 3]).join(),
    }
    const onLine = (line: string) => {
      this.#log(host, line)
      if (this.counts) countLogLine(this.counts, name, line)
    }
    const script = redis ? 'dist/redis/server.js' : 'dist/server.js'
    const server = new Daemon(name, [...network.launcher(host), process.execPath, script], {
      cwd: project,
      env,
      onLine,
    })
    this.#running.set(host, server)
    void server.exited.then((code) => {
      this.#log(host, `exited with ${code}`)
      if (this.#running.get(host) === server) this.counts?.fault('warnings', `${name} crashed with ${code}`)
    })
    await server.ready(() => passesProbe(this.addressOf(host, 'http')))
    this.#log(host, 'ready')
  }

  async stop(host: Host): Promise<void> {
    this.signal(host, 'SIGTERM')
    const server = this.#remove(host)
    const timer = setTimeout(() => server?.kill(), STOP_TIMEOUT_MS)
    const code = await server?.exited
    clearTimeout(timer)
    if (code !== 0) this.counts?.fault('warnings', `${nameOf(host)} stopped with ${code}`)
  }

  async kill(host: Host): Promise<void> {
    await this.#remove(host)?.kill()
  }

  signal(host: Host, signal: NodeJS.Signals): void {
    this.#log(host, signal)
    this.#running.get(host)?.child.kill(signal)
  }

  /** Pauses all processes of a host forever. Like a lost host, they neither answer nor close connections. */
  loseHost(host: Host): void {
    this.signal(host, 'SIGSTOP')
    for (const { child } of this.#setup.redis?.hosts[host] ?? []) child.kill('SIGSTOP')
  }

  /** Runs the installed `hearsay` command against the first server. */
  async command(...words: string[]): Promise<void> {
    const env = { ...this.#secrets, HEARSAY_HTTP: this.addressOf(0, 'admin') }
    await must([process.execPath, join(this.#setup.project, 'node_modules/.bin/hearsay'), ...words], { env })
  }

  /** Reads a path of a member's HTTP API. */
  async admin<T>(host: Host, path: string): Promise<T> {
    const headers = { authorization: `Bearer ${this.#secrets.HEARSAY_TOKEN}` }
    const response = await fetch(`http://${this.addressOf(host, 'admin')}${path}`, { headers })
    if (!response.ok) throw new Error(`${nameOf(host)} answered ${path} with status ${response.status}`)
    return (await response.json()) as T
  }

  async close(): Promise<void> {
    this.counts = undefined
    await Promise.all([...this.#running.keys()].map((host) => this.kill(host)))
  }

  #remove(host: Host): Daemon | undefined {
    const server = this.#running.get(host)
    this.#running.delete(host)
    return server
  }

  #log(host: Host, line: string): void {
    appendFileSync(this.#setup.logFile, `${timeOfDay()} ${nameOf(host)} ${line}\n`)
  }
}
