// Hosts that can lose power and boot again. Each keeps its addresses and its disk, and all are seeds.
// They must run in a sandbox, which removes their namespaces and files.
import { execFile } from 'node:child_process'
import { existsSync, writeFileSync } from 'node:fs'
import { promisify } from 'node:util'
import type { ClusterOptions } from '../../../ts/index.ts'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import type { Data, View } from './member.ts'

export interface Setup {
  hosts: number
  storage: boolean
  /** Whether `locks.bootstrap` is `'manual'`. */
  isManual?: boolean
}

export type Worker = MemberProcess & { host: number }

/** What the processes did since the last observation. */
export class Activity {
  /** The longest `Cluster.start`, time from that call until `ready()`, and `leave()`. */
  readonly seconds = { start: 0, join: 0, leave: 0 }
  /** What each new process had when its `ready()` resolved. */
  readonly dataAtReady: Data[] = []

  /** Records a wait that began at this value of `performance.now()`, and finishes now. */
  recordWait(call: keyof Activity['seconds'], began: number): void {
    this.seconds[call] = Math.max(this.seconds[call], (performance.now() - began) / 1_000)
  }
}

const PORT = 7946
const KEY = Buffer.alloc(32, 1).toString('base64')
const WITH_BOOT_ID = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
const ipOf = (host: number): string => `10.9.0.${host}`

const { wallClock } = (await import('../trials/wall-clock.mjs' as string)) as {
  wallClock(directory: string): { env: object } | undefined
}

let deployments = 0
let clock: ReturnType<typeof wallClock>

/**
 * Runs commands of `ip` in a network namespace, or else in the sandbox's. It must not block, because this
 * process times the other deployments meanwhile.
 */
async function ip(commands: string[], namespace?: string): Promise<void> {
  const done = promisify(execFile)('ip', [...(namespace ? ['-n', namespace] : []), '-batch', '-'])
  done.child.stdin?.end(`${commands.join('\n')}\n`)
  await done
}

/** The environment of a process whose wall clock is this far ahead. */
function clockEnv(hours: number): NodeJS.ProcessEnv {
  if (hours === 0) return {}
  clock ??= wallClock('/run')
  if (clock === undefined) throw new Error('cannot compile wall-clock.c with cc')
  const file = `/run/clock${hours}`
  if (!existsSync(file)) writeFileSync(file, Int32Array.of(0, hours * 3_600))
  return { ...clock.env, TRIAL_CLOCK: file }
}

export class Deployment {
  readonly setup: Setup
  readonly hosts: number[]
  /** The running processes, oldest first. */
  workers: Worker[] = []
  /** A running process that is frozen or has a wrong clock. */
  faulty: { worker: Worker; isFrozen: boolean } | undefined
  /** The time that the calendar has skipped. Change it only while no process runs. */
  skippedHours = 0
  activity = new Activity()
  readonly #options: ClusterOptions
  /** The name of the bridge, and the prefix of namespaces, interfaces and files. */
  readonly #name = `lan${++deployments}`
  readonly #program: string
  /** The network namespace of each host that has power. Each boot gets a new one, without any connections. */
  readonly #machines = new Map<number, string>()
  /** These processes waited for their repair, which would hide the waits of the others. */
  readonly #repaired = new Set<Worker>()
  #boots = 0

  constructor(setup: Setup, options: ClusterOptions, program: string) {
    this.#options = options
    this.setup = setup
    this.hosts = Array.from({ length: setup.hosts }, (_, index) => index + 1)
    this.#program = program
  }

  /** Boots these hosts if they are off, and starts their processes together: two on a single host, or else one each. */
  async startHosts(hosts: number[]): Promise<void> {
    await this.start(this.hosts.length === 1 ? [...hosts, ...hosts] : hosts)
  }

  /** Starts one process for each entry of `hosts`, and returns the new processes. */
  async start(hosts: number[], clockErrorHours = 0): Promise<Worker[]> {
    await this.#boot([...new Set(hosts)].filter((host) => !this.#machines.has(host)))
    const started = hosts.map((host) => this.#spawn(host, clockEnv(this.skippedHours + clockErrorHours)))
    this.workers.push(...started)
    // A busy machine loads the processes at different times, so their members start only afterwards.
    await ask(started, 'loaded')
    await Promise.all(started.map((worker) => this.#startMember(worker)))
    return started
  }

  /** Runs the operator's command of a manual bootstrap, once all processes have met. */
  async bootstrapLocks(): Promise<void> {
    await this.workers[0]?.call('bootstrap', this.workers.length)
  }

  async startWithWrongClock(host: number, hours: number): Promise<void> {
    await this.start([host], hours)
    this.faulty = { worker: this.on(host), isFrozen: false }
  }

  freeze(worker: Worker): void {
    worker.child.kill('SIGSTOP')
    this.faulty = { worker, isFrozen: true }
  }

  /** Resumes the frozen process, or restarts the process with the right clock. */
  async repair(): Promise<void> {
    if (this.faulty === undefined) return
    const { worker, isFrozen } = this.faulty
    this.faulty = undefined
    this.#repaired.add(worker)
    if (isFrozen) worker.child.kill('SIGCONT')
    else {
      await this.kill([worker])
      await this.start([worker.host])
    }
  }

  on(host: number): Worker {
    const found = this.workers.find((worker) => worker.host === host)
    if (found === undefined) throw new Error(`no process runs on host ${host}`)
    return found
  }

  async coordinator(): Promise<Worker> {
    const views = await ask<View>(this.workers, 'view')
    const found = this.workers.find((_, index) => views[index]?.isCoordinator)
    if (found === undefined) throw new Error('no process is the coordinator')
    return found
  }

  async kill(workers: Worker[]): Promise<void> {
    this.workers = this.workers.filter((worker) => !workers.includes(worker))
    await Promise.all(workers.map((worker) => worker.kill()))
  }

  async shutDown(workers: Worker[]): Promise<void> {
    const began = performance.now()
    await ask(workers, 'leave')
    this.activity.recordWait('leave', began)
    await this.kill(workers)
  }

  /** No packet reports the exit of these hosts' processes. */
  async powerOff(hosts: number[]): Promise<void> {
    await ip(hosts.map((host) => `link set ${this.#machines.get(host)} down`))
    for (const host of hosts) this.#machines.delete(host)
    await this.kill(this.workers.filter((worker) => hosts.includes(worker.host)))
  }

  /** Drops all packets between each of these hosts and all other hosts. */
  disconnect(hosts: number[]): Promise<void> {
    return ip(hosts.map((host) => `link set ${this.#machines.get(host)} nomaster`))
  }

  connect(hosts: number[]): Promise<void> {
    return ip(hosts.map((host) => `link set ${this.#machines.get(host)} master ${this.#name}`))
  }

  async #startMember(worker: Worker): Promise<void> {
    const { activity } = this
    const began = performance.now()
    await worker.call('start', {
      name: worker.name,
      bind: `0.0.0.0:${PORT}`,
      keys: [KEY],
      seeds: this.hosts.map((host) => `${ipOf(host)}:${PORT}`),
      ...(this.setup.isManual && { locks: { bootstrap: 'manual' } }),
      ...this.#options,
      storage: this.setup.storage ? { path: `/run/${this.#name}-disk-${worker.host}` } : undefined,
    })
    activity.recordWait('start', began)
    // The event continues meanwhile, and may kill the process before it is ready.
    void worker
      .call<Data | undefined>('dataAtReady')
      .catch(() => undefined)
      .then((data) => {
        if (!this.#repaired.has(worker)) activity.recordWait('join', began)
        if (data !== undefined) activity.dataAtReady.push(data)
      })
  }

  #spawn(host: number, env: NodeJS.ProcessEnv): Worker {
    const machine = this.#machines.get(host) as string
    const launcher = ['ip', 'netns', 'exec', machine, 'sh', '-c', WITH_BOOT_ID, `/run/${machine}`]
    const member = new MemberProcess(`host-${host}`, [...launcher, process.execPath, this.#program], env)
    const worker = Object.assign(member, { host })
    worker.child.once('exit', (code, signal) => {
      if (this.workers.includes(worker))
        console.error(`${worker.name} exited unexpectedly: ${signal ?? code}`)
    })
    return worker
  }

  async #boot(hosts: number[]): Promise<void> {
    if (hosts.length === 0) return
    const commands = this.#boots === 0 ? [`link add ${this.#name} up type bridge`] : []
    for (const host of hosts) {
      const machine = `${this.#name}-${++this.#boots}`
      this.#machines.set(host, machine)
      writeFileSync(`/run/${machine}`, `${machine}\n`)
      commands.push(
        `netns add ${machine}`,
        `link add ${machine} type veth peer name lan address 02:00:00:00:00:0${host} netns ${machine}`,
        `link set ${machine} master ${this.#name} up`,
      )
    }
    await ip(commands)
    for (const host of hosts)
      await ip(
        ['link set lo up', `addr add ${ipOf(host)}/24 dev lan`, 'link set lan up'],
        this.#machines.get(host),
      )
  }
}
