// An encrypted cluster in a network namespace of its own, so that the kernel's counters show only its traffic.
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { ask } from '../../support/member-process.mjs'
import { Lab, PORT } from '../netns/lab.mjs'
import { HostedMembers } from '../regions/hosted.ts'

const MEMBERS_PER_PROCESS = 25
const MACHINE = 'all'
/** After this time, the broadcasts that opened the features have expired, and their streams have closed. */
export const SETTLE_MS = 60_000

/** Packets and their bytes, with Ethernet, IP, UDP and TCP headers, during `seconds`. */
export interface Traffic {
  packets: number
  bytes: number
  seconds: number
}

export class MeteredCluster extends HostedMembers {
  readonly #lab = new Lab()
  #bytesWithoutMembers = 0
  #descriptorsWithoutMembers = 0

  /** Starts members with default options and no feature open, and resolves when all are ready. */
  async start(count: number): Promise<void> {
    this.#lab.connect({ [MACHINE]: {} })
    this.#lab.ip(MACHINE, 'link set lo mtu 1500')
    const length = Math.ceil(count / MEMBERS_PER_PROCESS)
    await this.spawn(Array.from({ length }, () => this.#lab.launcher(MACHINE)))
    this.#bytesWithoutMembers = await this.#residentBytes()
    this.#descriptorsWithoutMembers = this.#descriptors()
    const common = { seeds: [`127.0.0.1:${PORT}`], keys: [randomBytes(32)] }
    for (let member = 0; member < count; member++) {
      this.members.push(member)
      const own = { name: nameOf(member), bind: `127.0.0.1:${PORT + member}` }
      await this.processOf(member).call('join', member, { ...common, ...own })
    }
    await ask(this.processes, 'untilReady', count)
  }

  /** Opens every feature, on one member after the other. */
  async openFeatures(): Promise<void> {
    for (const member of this.members) await this.processOf(member).call('open', member)
    await this.all('ready', this.members.length)
  }

  /** Makes each member send a request to every other member. */
  async connectAllPairs(): Promise<void> {
    // Each request and its answer use both connections of a pair.
    for (const to of this.members)
      await Promise.all(this.members.slice(0, to).map((from) => this.on(from, 'request', nameOf(to))))
  }

  /** The traffic of the whole cluster while `work` runs. */
  async trafficOf(work: () => Promise<unknown>): Promise<Traffic> {
    const before = this.#trafficSoFar()
    await work()
    const { packets, bytes, seconds } = this.#trafficSoFar()
    return {
      packets: packets - before.packets,
      bytes: bytes - before.bytes,
      seconds: seconds - before.seconds,
    }
  }

  /** Waits for `ms`, and returns the bytes per second that the average member sent meanwhile. */
  async idleRate(ms: number): Promise<number> {
    const { bytes, seconds } = await this.trafficOf(() => sleep(ms))
    return Math.round(bytes / seconds / this.members.length)
  }

  get pids(): number[] {
    return this.processes.map(({ child }) => child.pid as number)
  }

  /** For each TCP connection, the bytes that it has carried. */
  connections(): Map<string, number> {
    const [program = '', ...args] = [...this.#lab.launcher(MACHINE), 'ss', '-HOtin', 'state', 'established']
    const connections = new Map<string, number>()
    for (const line of execFileSync(program, args, { encoding: 'utf8', maxBuffer: 1 << 30 }).split('\n')) {
      if (line === '') continue
      // Both sockets of a connection are listed.
      const addresses = line.split(/\s+/).slice(2, 4).sort().join()
      const bytes = Number(/bytes_received:(\d+)/.exec(line)?.[1] ?? 0)
      connections.set(addresses, (connections.get(addresses) ?? 0) + bytes)
    }
    return connections
  }

  /** The file descriptors that the average member adds to its process. */
  descriptorsPerMember(): number {
    return (this.#descriptors() - this.#descriptorsWithoutMembers) / this.members.length
  }

  /** The memory that the average member adds to its process, without the kernel's socket buffers. */
  async bytesPerMember(): Promise<number> {
    return ((await this.#residentBytes()) - this.#bytesWithoutMembers) / this.members.length
  }

  override async stop(): Promise<void> {
    await super.stop()
    this.#lab.drop()
  }

  async #residentBytes(): Promise<number> {
    return (await ask<number>(this.processes, 'memoryInUse')).reduce((sum, bytes) => sum + bytes)
  }

  #descriptors(): number {
    return this.processes.reduce((sum, { child }) => sum + readdirSync(`/proc/${child.pid}/fd`).length, 0)
  }

  #trafficSoFar(): Traffic {
    const devices = readFileSync(`/proc/${this.processOf(0).child.pid}/net/dev`, 'utf8')
    const [, bytes, packets] = /\blo:\s*(\d+)\s+(\d+)/.exec(devices) ?? []
    return { packets: Number(packets), bytes: Number(bytes), seconds: performance.now() / 1e3 }
  }
}

/** As long as the name of a Kubernetes pod, because some messages contain names. */
export const nameOf = (member: number): string => `orders-7d9c6b5f48-${String(member).padStart(5, '0')}`
