// Hosts that can lose power and boot again. Each keeps its addresses and its disk, and all are seeds.
import { writeFileSync } from 'node:fs'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import { Lab, PORT } from '../netns/lab.mjs'
import type { View } from './member.js'

export interface Setup {
  hosts: number
  storage: boolean
  statesSize?: boolean | undefined
}

export type Worker = MemberProcess & { host: number }

const WITH_BOOT_ID = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
const ipOf = (host: number): string => `10.9.0.${host}`

let deployments = 0

export class Deployment {
  readonly setup: Setup
  readonly hosts: number[]
  /** The running processes, oldest first. */
  workers: Worker[] = []
  readonly #lab = new Lab()
  readonly #files = `/run/deployment-${++deployments}`
  readonly #program: string
  /** The network namespace of each host that has power. Each boot gets a new one, without any connections. */
  readonly #machines = new Map<number, string>()
  #boots = 0

  constructor(setup: Setup, program: string) {
    this.setup = setup
    this.hosts = Array.from({ length: setup.hosts }, (_, index) => index + 1)
    this.#program = program
    this.#lab.connect({}, ['lan'])
  }

  /** Boots these hosts if they are off, and starts their processes together: two on a single host, or else one each. */
  startHosts(hosts: number[]): Promise<void> {
    return this.start(this.hosts.length === 1 ? [...hosts, ...hosts] : hosts)
  }

  /** Starts one process for each entry of `hosts`. */
  async start(hosts: number[]): Promise<void> {
    const started = hosts.map((host) => this.#spawn(host))
    this.workers.push(...started)
    // A busy machine loads the processes at different times, so their members start only afterwards.
    await ask(started, 'loaded')
    await Promise.all(
      started.map((worker) =>
        worker.call('start', {
          name: worker.name,
          bind: `0.0.0.0:${PORT}`,
          seeds: this.hosts.map((host) => `${ipOf(host)}:${PORT}`),
          deploymentSize: this.setup.statesSize ? this.hosts.length : undefined,
          storage: this.setup.storage ? { path: `${this.#files}-disk-${worker.host}` } : undefined,
        }),
      ),
    )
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
    await ask(workers, 'leave')
    await this.kill(workers)
  }

  /** No packet reports the exit of these hosts' processes. */
  async powerOff(hosts: number[]): Promise<void> {
    for (const host of hosts) {
      this.#lab.ip('hub', `link set ${this.#machines.get(host)}-lan down`)
      this.#machines.delete(host)
    }
    await this.kill(this.workers.filter((worker) => hosts.includes(worker.host)))
  }

  #spawn(host: number): Worker {
    const machine = this.#machines.get(host) ?? this.#boot(host)
    const launcher = [...this.#lab.launcher(machine), 'sh', '-c', WITH_BOOT_ID, `${this.#files}-${machine}`]
    const member = new MemberProcess(`host-${host}`, [...launcher, process.execPath, this.#program])
    return Object.assign(member, { host })
  }

  #boot(host: number): string {
    const machine = `boot${++this.#boots}`
    writeFileSync(`${this.#files}-${machine}`, `${machine}\n`)
    this.#lab.attach(machine, { lan: [`${ipOf(host)}/24`] }, `02:00:00:00:00:0${host}`)
    this.#machines.set(host, machine)
    return machine
  }
}
