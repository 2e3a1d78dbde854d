// A large encrypted cluster on loopback, for the test and the benchmark.
import { randomBytes } from 'node:crypto'
import type { ClusterOptions } from '../../../ts/index.ts'
import { bundle } from '../../support/bundle.ts'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import { until } from '../../support/until.mjs'
import type { Calls } from './host.process.ts'

type Result<N extends keyof Calls> = Awaited<ReturnType<Calls[N]>>

/** The longest wait for the cluster to reach a state. All members share the cores of one machine. */
export const WAIT_MAX_MS = 180_000
const POLL_INTERVAL_MS = 100

export const nameOf = (member: number): string => `m${member}`

/** Each process, or host, runs a range of consecutive members. The first member is the only seed. */
export class Deployment {
  /** The indexes of the running members. */
  members: number[] = []
  readonly hosts: MemberProcess[] = []
  readonly addresses: string[] = []
  readonly #membersPerHost: number

  constructor(membersPerHost: number) {
    this.#membersPerHost = membersPerHost
  }

  /** Starts the members, and resolves when all know each other. Each host starts its next member when the last is ready. */
  async start(count: number, options: ClusterOptions = {}): Promise<void> {
    const script = await bundle(new URL('./host.process.ts', import.meta.url))
    this.members = Array.from({ length: count }, (_, member) => member)
    while (this.hosts.length * this.#membersPerHost < count)
      this.hosts.push(new MemberProcess(`host ${this.hosts.length}`, [process.execPath, script]))
    await ask(this.hosts, 'loaded')
    const common = { keys: [randomBytes(32)], bind: '127.0.0.1:0', ...options }
    const startOn = async (host: MemberProcess, members: number[]): Promise<void> => {
      for (const member of members) {
        const own = { name: nameOf(member), seeds: this.addresses.slice(0, 1) }
        this.addresses[member] = await host.call('start', member, { ...common, ...own }, WAIT_MAX_MS)
      }
    }
    await this.#onHosts([0], startOn)
    await this.#onHosts(this.members.slice(1), startOn)
    await this.all('ready', count, WAIT_MAX_MS)
  }

  /** Makes the same call on these members concurrently. `members` must be in ascending order. */
  async on<N extends keyof Calls>(
    members: number[],
    name: N,
    ...args: Parameters<Calls[N]>
  ): Promise<Result<N>[]> {
    const use = (host: MemberProcess, own: number[]) => host.call<Result<N>[]>('use', own, name, args)
    return (await this.#onHosts(members, use)).flat()
  }

  all<N extends keyof Calls>(name: N, ...args: Parameters<Calls[N]>): Promise<Result<N>[]> {
    return this.on(this.members, name, ...args)
  }

  /** Up to `count` running members, evenly spaced and starting with the first. */
  sample(count: number): number[] {
    const step = Math.max(1, Math.floor(this.members.length / count))
    return this.members.filter((_, at) => at % step === 0).slice(0, count)
  }

  /** Waits until `read` returns `expected` for each of these members. */
  async until(
    what: string,
    expected: unknown,
    read: (members: number[]) => Promise<unknown[]>,
    members = this.members,
  ): Promise<void> {
    let behind = members
    const probe = async (): Promise<true | string> => {
      const values = await read(behind)
      behind = behind.filter((_, at) => values[at] !== expected)
      const example = values.find((value) => value !== expected)
      return behind.length === 0 || `${behind.length} members differ, such as with ${example} for ${expected}`
    }
    await until(what, WAIT_MAX_MS, probe, POLL_INTERVAL_MS)
  }

  /** Kills the last host with SIGKILL. */
  async killHost(): Promise<void> {
    await this.hosts.pop()?.kill()
    this.members = this.members.slice(0, this.hosts.length * this.#membersPerHost)
  }

  async stop(): Promise<void> {
    await Promise.all(this.hosts.splice(0).map((host) => host.kill()))
  }

  #onHosts<T>(members: number[], act: (host: MemberProcess, own: number[]) => Promise<T>): Promise<T[]> {
    const calls = this.hosts.flatMap((host, at) => {
      const own = members.filter((member) => Math.floor(member / this.#membersPerHost) === at)
      return own.length === 0 ? [] : [act(host, own)]
    })
    return Promise.all(calls)
  }
}
