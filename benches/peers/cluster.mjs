// A cluster of any of the compared libraries. Its members are spread over processes, which answer the same calls for all libraries.

import { createInterface } from 'node:readline'
import { MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { Fleet } from '../fleet.mjs'
import { now } from '../processes.mjs'
import { Network } from './network.mjs'

/** The command line of a process with members of hearsay. */
export const HEARSAY = nodeCommand(new URL('hearsay.mjs', import.meta.url))
const JOIN_MS = 90_000

/** A process of any of the libraries. Calls and answers are JSON objects, one per line. */
class Host extends MemberProcess {
  /** The ports of the members in this process, and the index of the first one in the cluster. */
  ports = []
  first = 0

  constructor(program, { line, options }) {
    super(program.at(-1), [...line, ...program], {}, { ...options, stdio: ['pipe', 'pipe', 'inherit'] })
    // Who waits for an answer hears of the end of the process.
    this.child.stdin.on('error', () => {})
    createInterface({ input: this.child.stdout }).on('line', (text) => this.take(JSON.parse(text)))
  }

  send({ id, call, args: [args] }) {
    this.child.stdin.write(`${JSON.stringify({ id, call, ...args })}\n`)
  }

  async start(first, count, more) {
    const { addresses } = await this.call('start', { first, count, ...more })
    if (this.ports.length === 0) this.first = first
    this.ports.push(...addresses.map((address) => Number(address.split(':').at(-1))))
    return addresses
  }
}

/**
 * @typedef {{ program?: string[], members: number, processes?: number, victims?: number, isolated?: boolean, options?: object }} Plan
 * `program`: default hearsay; `processes`: default one for each member; `victims`: this many members have their own process, which can be
 * killed; `isolated`: the cluster has its own loopback network; `options`: those of `Cluster.start`, for hearsay alone
 */

export class ClusterFleet extends Fleet {
  #program
  /** What every member is told at its start. */
  #more

  /** @param {Plan} plan */
  static async start(plan) {
    const fleet = new ClusterFleet()
    try {
      await fleet.#start(plan)
      return fleet
    } catch (error) {
      await fleet.stop()
      throw error
    }
  }

  async #start({ program = HEARSAY, members, processes = members, victims = 0, isolated = false, options }) {
    this.members = members
    this.#program = program
    if (isolated) this.network = new Network()
    const shared = members - victims
    const hosts = Math.min(processes, shared)
    const counts = Array.from(
      { length: hosts },
      (_, i) => Math.floor(shared / hosts) + (i < shared % hosts ? 1 : 0),
    )
    counts.push(...Array(victims).fill(1))
    for (const i of counts.keys()) this.#addHost(i)
    await this.all('hello')
    this.emptyBytes = this.usage().ownBytes
    await this.all('prepare')
    const seeds = await this.processes[0].start(0, 1, { total: members, seeds: [], options })
    this.#more = { total: members, seeds, options }
    const began = now()
    let first = 1
    await Promise.all(
      this.processes.map((host, i) => {
        const count = i === 0 ? counts[0] - 1 : counts[i]
        const from = first
        first += count
        return count === 0 ? undefined : host.start(from, count, this.#more)
      }),
    )
    const at = await this.full(JOIN_MS)
    /** Time until all members saw each other; null if that took too long. */
    this.joinMs = at === null ? null : at - began
  }

  #addHost(side) {
    return this.add(new Host(this.#program, this.network?.on(side % 2) ?? { line: [], options: {} }))
  }

  /** Starts members with these numbers, each in its own process. Returns when that began: the processes run by then. */
  async grow(...numbers) {
    const added = numbers.map((number) => this.#addHost(number))
    await Promise.all(added.map((host) => host.call('prepare')))
    const began = now()
    await Promise.all(added.map((host, i) => host.start(numbers[i], 1, this.#more)))
    this.members += added.length
    return began
  }

  /** Calls a function of the process that has this member. */
  one(number, call, args) {
    const host = this.processes.find(({ first, ports }) => number >= first && number < first + ports.length)
    return host.call(call, { member: number - host.first, ...args })
  }

  /** Waits until all members see each other. Returns when that was, or null at the timeout. */
  async full(timeoutMs) {
    return latest(await this.all('full', { count: this.members, timeoutMs }))
  }

  /** Lets some member write an update. Returns when that was. */
  async update(key) {
    const host = this.processes[Math.floor(Math.random() * this.processes.length)]
    const member = Math.floor(Math.random() * host.ports.length)
    return (await host.call('update', { member, key })).at
  }

  /** The resources that all processes together have used, and the bytes that they have sent, if those are counted. */
  usage() {
    return { ...super.usage(), bytes: this.network?.bytes() ?? Number.NaN, at: now() }
  }

  /**
   * Kills processes, and waits until the others know of the death of their members. Returns when the first and the last process knew of all of
   * them, in ms since the kill, and how often a member was told of another death. The last time is infinite if some member did not hear of one
   * within `timeoutMs`.
   */
  async crash(victims, timeoutMs) {
    this.processes = this.processes.filter((host) => !victims.includes(host))
    this.members -= victims.length
    const before = await this.deathReports()
    const killed = now()
    for (const { child } of victims) child.kill('SIGKILL')
    const [first, last] = [this.processes.map(() => 0), this.processes.map(() => 0)]
    let heard = 0
    for (const victim of victims) {
      const seen = await this.all('deaths', { name: `m${victim.first}`, timeoutMs })
      for (const [i, { times }] of seen.entries()) {
        first[i] = Math.max(first[i], Math.min(...times) - killed)
        last[i] = Math.max(last[i], ...times.map((time) => time - killed))
        heard += times.length
      }
    }
    const isWhole = heard >= victims.length * this.members
    return {
      firstMs: Math.min(...first),
      lastMs: isWhole ? Math.max(...last) : Number.POSITIVE_INFINITY,
      wrong: (await this.deathReports()) - before - heard,
    }
  }

  /** How many deaths the members were told of. */
  async deathReports() {
    return (await this.all('deathReports')).reduce((sum, { count }) => sum + count, 0)
  }

  /** Cuts the cluster in two halves, each with half of the processes. */
  split() {
    const ports = (side) => this.processes.filter((_, i) => i % 2 === side).flatMap((host) => host.ports)
    this.network.split([ports(0), ports(1)])
  }

  async stop() {
    await super.stop()
    this.network?.drop()
  }
}

/** The latest of the times at which processes were done; null if one was not. */
export const latest = (parts) =>
  parts.some(({ at }) => at === null) ? null : Math.max(...parts.map(({ at }) => at))
