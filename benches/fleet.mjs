// The child processes of a benchmark.
import { ask, MemberProcess } from '../__test__/support/member-process.mjs'
import { sum, usage, within } from './processes.mjs'
import { startServer } from './servers.mjs'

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
 * A group of processes, with their server if they have one, that a benchmark calls, measures and stops
 * together.
 */
export class Fleet {
  /** @type {MemberProcess[]} */
  processes = []
  #server

  /** @param {{ pid: number | undefined, stop(): Promise<void> }} [server] */
  constructor(server) {
    this.#server = server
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

  /** The CPU time and memory of all processes and the server, as `usage` defines them. */
  usage() {
    const pids = this.processes.map(({ child }) => child.pid)
    if (this.#server !== undefined) pids.push(this.#server.pid)
    const parts = pids.map(usage)
    /** @param {keyof ReturnType<typeof usage>} field */
    const total = (field) => sum(parts.map((part) => part[field]))
    return { cpuMs: total('cpuMs'), rssBytes: total('rssBytes'), ownBytes: total('ownBytes') }
  }

  /** Kills the processes, and stops the server. */
  async stop() {
    await Promise.all(this.processes.splice(0).map((member) => member.kill()))
    await this.#server?.stop()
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
 * @param {{ args?: string[], env?: Record<string, string> }} [options]
 * @returns {Promise<Fleet>}
 */
export async function startFleet(system, count, command, { args = [], env = {} } = {}) {
  const server = await startServer(system)
  const fleet = new Fleet(server)
  let address = server === undefined ? '' : String(server.port)
  for (let i = 0; i < count; i++) {
    const member = fleet.add(new MemberProcess(`p${i}`, [...command, system, `p${i}`, address, ...args], env))
    const own = await within(member.call('where'), CALL_TIMEOUT_MS)
    if (i === 0) address = own
  }
  return fleet
}
