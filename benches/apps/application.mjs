// An application of three processes on hearsay or on Redis, with the clients that use it.
import { once } from 'node:events'
import { Agent, get } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { io } from 'socket.io-client'
import { nodeCommand } from '../../__test__/support/member-process.mjs'
import { CALL_TIMEOUT_MS, startFleet } from '../fleet.mjs'
import { now } from '../processes.mjs'
import { Deliveries } from './deliveries.mjs'
import { FAULTS, sampleCalls } from './faults.mjs'
import { ROOMS, workloads } from './workloads.mjs'

const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url))
const PROCESSES = 3
/** Not a multiple of `PROCESSES`, so that a user's consecutive requests go to different processes. */
const USERS = 301
const HTTP_CALLERS = 48
/** Mean pause between single calls, unless the workload sets another. */
const GAP_MS = 5
/** How long a CPU measurement lasts beyond its last call, to include replication. */
const SETTLE_MS = 200

export class Application {
  #fleet
  #agent = new Agent({ keepAlive: true })
  /** The ports of each workload's HTTP servers. @type {Record<string, number[]>} */
  #ports = {}
  /** The session cookie of each user. @type {string[]} */
  #cookies = []
  #requests = 0
  /** @type {import('socket.io-client').Socket[]} */
  #sockets = []
  #socketDeliveries = new Deliveries()

  /** @param {import('../fleet.mjs').Fleet} fleet */
  constructor(fleet) {
    this.#fleet = fleet
  }

  /**
   * @param {{ system: string, root: string }} contestant `root` is the directory of hearsay's build
   * @param {string[]} names the workloads to set up
   */
  static async start({ system, root }, names) {
    const application = new Application(await startFleet(system, PROCESSES, MEMBER, { args: [root] }))
    await application.#fleet.all('ready', PROCESSES)
    for (const name of names) await application.#setUp(name)
    return application
  }

  /** @param {string} name */
  async #setUp(name) {
    this.#ports[name] = await this.#fleet.all('setUp', name)
    // The first caller becomes the lock coordinator, so that single calls, which the last process makes, cross
    // the network.
    if (name.startsWith('lock')) await this.#fleet.processes[0].call('busy', name, 1)
    if (workloads[name].hasSockets) await this.#connectSockets(this.#ports[name])
    await sleep(300)
    for (let user = 0; workloads[name].hasSessions && user < USERS; user++) {
      const headers = await this.#request(name, '/write', user)
      this.#cookies[user] = headers['set-cookie'][0].split(';')[0]
    }
  }

  /** Connects one client to each room of each process. @param {number[]} ports */
  async #connectSockets(ports) {
    for (const [index, port] of ports.entries()) {
      for (let room = 0; room < ROOMS; room++) {
        const options = { transports: ['websocket'], forceNew: true, query: { room: `room${room}` } }
        const socket = io(`http://127.0.0.1:${port}`, options)
        socket.on('chat', (stamp) => this.#socketDeliveries.add(`p${index}`, stamp))
        this.#sockets.push(socket)
      }
    }
    await Promise.all(this.#sockets.map((socket) => new Promise((resolve) => socket.on('connect', resolve))))
  }

  /** Makes one HTTP request, and returns the response's headers. @param {string} name */
  async #request(
    name,
    path = workloads[name].path,
    user = this.#requests % USERS,
    index = this.#requests % PROCESSES,
  ) {
    this.#requests++
    const port = this.#ports[name][index]
    const headers = { 'x-user': user, cookie: this.#cookies[user] ?? '' }
    const [response] = await once(
      get({ host: '127.0.0.1', port, path, headers, agent: this.#agent }),
      'response',
    )
    await once(response.resume(), 'end')
    if (response.statusCode !== 200) throw new Error(`${path} returned status ${response.statusCode}`)
    return response.headers
  }

  /** Waits until each of `sent` messages has reached both other processes, and returns the latencies. */
  async #awaitDeliveries(/** @type {number} */ sent) {
    let times = []
    for (const end = now() + CALL_TIMEOUT_MS; times.length < sent * (PROCESSES - 1);) {
      if (now() > end) throw new Error(`${times.length} deliveries for ${sent} messages`)
      await sleep(50)
      times = times.concat(...(await this.#fleet.all('takeDeliveries')), this.#socketDeliveries.take())
    }
    return times
  }

  /**
   * Makes single calls for `ms`, and returns their number and latencies.
   *
   * @param {string} name
   * @param {number} ms
   * @returns {Promise<{ calls: number, times: number[] }>}
   */
  async paced(name, ms) {
    const { path, isDelivered, gapMs = GAP_MS } = workloads[name]
    const times = path === undefined ? await this.#fleet.processes.at(-1).call('paced', name, ms, gapMs) : []
    for (
      const end = now() + ms;
      path !== undefined && now() < end;
      await sleep(gapMs * (0.5 + Math.random()))
    ) {
      const start = now()
      await this.#request(name)
      times.push(now() - start)
    }
    return { calls: times.length, times: isDelivered ? await this.#awaitDeliveries(times.length) : times }
  }

  /** Makes the workload's `busyCalls` with many concurrent callers. @param {string} name */
  async busy(name) {
    const { path, isDelivered, busyCalls: calls } = workloads[name]
    let left = calls
    const caller = async () => {
      while (left-- > 0) await this.#request(name)
    }
    if (path === undefined) await this.#fleet.all('busy', name, calls / PROCESSES)
    else await Promise.all(Array.from({ length: HTTP_CALLERS }, caller))
    if (isDelivered) await this.#awaitDeliveries(calls)
    return { calls }
  }

  /**
   * Runs `work`, and returns the CPU time per call in µs, of all processes and of the Redis server.
   *
   * @param {() => Promise<{ calls: number }>} work
   */
  async cpuPerCall(work) {
    const before = this.#fleet.usage().cpuMs
    const { calls } = await work()
    await sleep(SETTLE_MS)
    return ((this.#fleet.usage().cpuMs - before) * 1_000) / calls
  }

  /**
   * Times these workloads on the other processes, while the last process has a fault.
   *
   * @param {string[]} names
   * @param {number} ms
   * @param {string} [fault] one of `FAULTS`
   * @returns {Promise<import('./faults.mjs').Sample[][]>} the calls of each workload
   */
  async besideFault(names, ms, fault) {
    const { processes } = this.#fleet
    const sample = async (/** @type {string} */ name) => {
      const { path } = workloads[name]
      const samples = processes
        .slice(0, -1)
        .map((member, index) =>
          path === undefined
            ? member.call('sample', name, ms)
            : sampleCalls(() => this.#request(name, path, undefined, index), ms),
        )
      return (await Promise.all(samples)).flat()
    }
    const samples = Promise.all(names.map(sample))
    for (const end = now() + ms; fault !== undefined && now() < end;) await FAULTS[fault](processes.at(-1))
    return samples
  }

  /** Replaces the background load. @param {Record<string, number>} rates calls per second in all processes together */
  async background(rates) {
    const shares = Object.entries(rates).map(([name, rate]) => [name, rate / PROCESSES])
    await this.#fleet.all('background', Object.fromEntries(shares))
  }

  async stop() {
    for (const socket of this.#sockets) socket.close()
    this.#agent.destroy()
    await this.#fleet.stop()
  }
}
