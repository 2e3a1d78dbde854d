// The child processes of a benchmark.
import { ask, MemberProcess } from '../__test__/support/member-process.mjs'
import { sum, usage, within } from './processes.mjs'
import { startEtcdCluster, startServer } from './servers.mjs'

/** A process that does not respond to a call within this time has failed. */
export const CALL_TIMEOUT_MS = 60_000

/**
 * The running processes of all fleets. A paused or busy process would not notice that its parent has exited.
 *
 * @type {Set<MemberProcess>}
 */
const running = new Set()
process.on('exit', () => {
  for (const { child } of running) child.kill('SIGKILL')
})

/**
 * A group of processes, with their servers if they have any, that a benchmark calls, measures and stops
 * together.
 */
export class Fleet {
  /** @type {MemberProcess[]} */
  processes = []
  #servers

  /** @param {{ pid: number | undefined, stop(): Promise<void> }[]} [servers] */
  constructor(servers = []) {
    this.#servers = servers
  }

  /**
   * Adds a process, and returns it.
   *
   * @template {MemberProcess} T
   * @param {T} member
   * @returns {T}
   */
  add(member) {
    this.processes.push(member)
    running.add(member)
    void member.exited.then(() => running.delete(member))
    return member
  }

  /**
   * Makes the same call on all processes concurrently.
   *
   * @param {string} call
   * @param {unknown[]} args
   */
  all(call, ...args) {
    return ask(this.processes, call, ...args)
  }

  /**
   * Makes a call on all processes concurrently, with a different argument for each.
   *
   * @param {string} call
   * @param {(index: number) => unknown} argumentOf
   */
  each(call, argumentOf) {
    return Promise.all(this.processes.map((member, index) => member.call(call, argumentOf(index))))
  }

  /** The CPU time and memory of all processes and servers, as `usage` defines them. */
  usage() {
    const pids = this.processes.map(({ child }) => child.pid)
    pids.push(...this.#servers.map(({ pid }) => pid))
    const parts = pids.map(usage)
    /** @param {keyof ReturnType<typeof usage>} field */
    const total = (field) => sum(parts.map((part) => part[field]))
    return { cpuMs: total('cpuMs'), rssBytes: total('rssBytes'), ownBytes: total('ownBytes') }
  }

  /** Kills the processes, and stops the servers. */
  async stop() {
    await Promise.all(this.processes.splice(0).map((member) => member.kill()))
    await Promise.all(this.#servers.map((server) => server.stop()))
  }
}

/**
 * Starts the server of a system, if it has one, and `count` processes that use it.
 *
 * Each process runs `command` followed by the system, its own name, the address to connect to, and `args`.
 * Its call `where` must return the address for the later processes.
 *
 * @param {string} system such as `hearsay` or `redis`
 * @param {number} count
 * @param {string[]} command
 * @param {{ args?: string[], env?: Record<string, string>, replicas?: number }} [options] with `replicas`, the
 *   processes are spread over an etcd cluster of that size
 * @returns {Promise<Fleet>}
 */
export async function startFleet(system, count, command, { args = [], env = {}, replicas } = {}) {
  const started = replicas === undefined ? [await startServer(system)] : await startEtcdCluster(replicas)
  const servers = started.filter((server) => server !== undefined)
  const fleet = new Fleet(servers)
  let seed = ''
  for (let i = 0; i < count; i++) {
    const address = String(servers[i % servers.length]?.port ?? seed)
    const member = fleet.add(new MemberProcess(`p${i}`, [...command, system, `p${i}`, address, ...args], env))
    const own = await within(member.call('where'), CALL_TIMEOUT_MS)
    if (i === 0) seed = own
  }
  return fleet
}
