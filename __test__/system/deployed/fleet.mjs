// The server processes of a scenario, and what a platform does to them.
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { inspect, isDeepStrictEqual } from 'node:util'
import { MemberProcess } from '../../support/member-process.mjs'
import { freePort } from '../../support/ports.mjs'
import { until } from '../../support/until.mjs'
import { Database } from './database.mjs'
import { NO_TELEMETRY } from './project.mjs'
import { countStarts } from './starts.mjs'

const WAIT_MS = 60_000
const SCENARIO_MS = 600_000
/** Just under the 500 ms for which a write waits for the other servers. */
const SLOW_WRITE_MS = 450

/** Waits until `probe` returns `expected`. */
export const eventually = (what, probe, expected = true) =>
  until(
    what,
    WAIT_MS,
    async () => {
      const found = await probe()
      return isDeepStrictEqual(found, expected) || `found ${inspect(found)}, expected ${inspect(expected)}`
    },
    50,
  )

/**
 * A scenario has `checks` (its summary), `files`, and `run(fleet)`. Optional: `packages` to install with `installFlags`,
 * `build` (arguments of node), `database` (its operations, or a function of the project's directory that returns them),
 * `launch(directory, name)` for another command than `server.mjs`, `status(server)` for a server without
 * agent.mjs, and `exitCode` after SIGTERM (one, or a list). A scenario that stops a server's member sets that server's `restarts`.
 */
export class Fleet {
  /** The servers that the load balancer sends requests to, oldest first. */
  servers = []
  #all = []
  #phase = 'start'
  #rounds = 0
  #picks = 0
  #slowUntil = 0
  #closed = false
  #cleanups = []
  #failure = {}
  #secrets = {
    HEARSAY_KEYS: randomBytes(32).toString('base64'),
    SESSION_SECRET: randomBytes(32).toString('hex'),
  }

  constructor(directory, scenario) {
    this.directory = directory
    this.scenario = scenario
    this.database = scenario.database && new Database(scenario.database)
  }

  /** Starts three servers and runs the scenario. Rejects also if a server exits by itself. */
  async run() {
    const failed = new Promise((_, reject) => Object.assign(this.#failure, { reject }))
    const timer = setTimeout(() => this.#failure.reject(new Error('the scenario timed out')), SCENARIO_MS)
    const work = async () => {
      await this.#add()
      await Promise.all([this.#add(), this.#add()])
      await this.#converged()
      await this.scenario.run(this)
      for (const { name, starts, restarts = 0 } of this.#all.filter(({ isDevelopment }) => !isDevelopment))
        assert.equal(starts.count(), 1 + restarts, `members that ${name} started`)
      if (this.database) assert.ok(this.database.failures > 0, 'the database never failed')
    }
    await Promise.race([work(), failed]).finally(() => clearTimeout(timer))
  }

  /** The next server, round-robin. */
  pick() {
    return this.servers[this.#picks++ % this.servers.length]
  }

  /** The results of `work` for all servers, run concurrently. */
  each(work) {
    return Promise.all(this.servers.map(work))
  }

  /** Runs `cleanup` when the scenario is over. */
  defer(cleanup) {
    this.#cleanups.push(cleanup)
  }

  /**
   * Calls `round(number)` repeatedly while the oldest server is killed and the others are replaced one by one. Signals are sent between two
   * rounds. The next round starts immediately, so it runs while the cluster detects the crash or the server shuts down.
   */
  async disrupt(round) {
    const during = async (phase, ...work) => {
      this.#phase = phase
      let done = false
      const all = Promise.all(work).then(() => (done = true), this.#failure.reject)
      do await round(this.#rounds++)
      while (!done && !this.#closed && !(await Promise.race([all, sleep(300)])))
    }
    const [victim, ...survivors] = this.servers
    for (const _ of this.servers) await during('before the crash')
    await this.#stop(victim, 'SIGKILL')
    await during('after the crash', this.#add())
    for (const old of survivors)
      await during(`replacing ${old.name}`, this.#stop(old, 'SIGTERM'), this.#add())
    await this.#converged()
    for (const _ of this.servers) await during('after the rolling update')
  }

  /**
   * Adds a development server, and changes `file` to `text(edition)` twice. Its status must report each edition, and after each the cluster
   * must have one member for it.
   */
  async hotReload({ line, file, text }) {
    this.#phase = 'hot reload'
    const server = await this.#add(line)
    for (const edition of [1, 2]) {
      writeFileSync(join(this.directory, file), text(edition))
      const status = async () => (await this.#status(server)) ?? {}
      await eventually(`edition ${edition}`, async () => (await status()).edition, edition)
      server.address = (await status()).address
      await this.#converged()
    }
    // Nitro reloads in a new thread. A second member in one thread may be standalone, so that the cluster does not list it.
    assert.equal(
      server.starts.count(),
      server.starts.threads(),
      'members that the development server started',
    )
  }

  /** Runs a write that is guaranteed to be visible everywhere when it resolves, provided that all servers answer within 500 ms. */
  async write(work) {
    const start = performance.now()
    const result = await work()
    // A server that missed one write is not waited for during the next second.
    if (performance.now() - start > SLOW_WRITE_MS) this.#slowUntil = performance.now() + 2_000
    return result
  }

  /** Checks that `read` returns `expected` on every server: immediately, unless a recent `write` was slow. */
  async expect(what, read, expected) {
    const isSlow = performance.now() < this.#slowUntil
    await this.each(async (server) => {
      const where = `${what} on ${server.name}`
      if (isSlow) await eventually(where, () => read(server), expected)
      else assert.deepEqual({ [where]: await read(server) }, { [where]: expected })
    })
  }

  summary() {
    const { queries, failures } = this.database ?? {}
    return `${this.#rounds} rounds${queries ? `, ${failures} of ${queries} queries failed` : ''}`
  }

  diagnosis() {
    const logs = this.#all.filter(({ log }) => log).map(({ name, log }) => `--- ${name}\n${log}`)
    return [`phase: ${this.#phase} (${this.summary()})`, ...logs].join('\n')
  }

  async close() {
    this.#closed = true
    await Promise.allSettled(this.#cleanups.map(async (cleanup) => cleanup()))
    // A development server has child processes.
    for (const { child } of this.#all.filter(
      ({ isDevelopment, child }) => isDevelopment && child.exitCode === null,
    ))
      process.kill(-child.pid, 'SIGKILL')
    await Promise.all(this.#all.map((server) => server.kill()))
  }

  #status(server) {
    return this.scenario.status?.(server).catch(() => undefined) ?? server.call('status')
  }

  async #converged() {
    const expected = this.servers.map(({ address }) => address).sort()
    const members = async (server) => (await this.#status(server))?.members.sort()
    await this.each((server) => eventually(`members of ${server.name}`, () => members(server), expected))
  }

  /** Starts a server, and routes requests to it once it is ready and the others know it. `development(port)` replaces its command. */
  async #add(development) {
    const port = await freePort()
    assert.ok(!this.#closed)
    const name = `server-${this.#all.length + 1}`
    const { line = ['server.mjs'], cwd = this.directory } = development
      ? { line: development(String(port)) }
      : (this.scenario.launch?.(this.directory, name) ?? {})
    const starts = countStarts(this.directory, `${basename(this.directory)}-${name}`)
    const env = {
      ...this.#secrets,
      ...NO_TELEMETRY,
      ...starts.env,
      NODE_ENV: development ? 'development' : 'production',
      HOST: '127.0.0.1',
      HOSTNAME: '127.0.0.1',
      PORT: port,
      HEARSAY_BIND: '127.0.0.1:0',
      HEARSAY_SEEDS: this.servers.map(({ address }) => address).join() || undefined,
    }
    const isDevelopment = development !== undefined
    const stdio = ['ignore', 'pipe', 'pipe', ...(isDevelopment ? [] : ['ipc'])]
    const server = new MemberProcess(name, [process.execPath, ...line], env, {
      cwd,
      stdio,
      detached: isDevelopment,
    })
    this.#all.push(
      Object.assign(server, { port, url: `http://127.0.0.1:${port}`, log: '', starts, isDevelopment }),
    )
    for (const stream of [server.child.stdout, server.child.stderr])
      stream.on('data', (text) => (server.log = (server.log + text).slice(-1_500)))
    server.child.on('message', (message) => message.query && this.#query(server, message))
    server.exited.then(
      (code) => server.stopping || this.#failure.reject(new Error(`${name} exited with ${code}`)),
    )

    await eventually(`${name} is ready`, async () => (await this.#status(server))?.ready)
    server.address = (await this.#status(server)).address
    const knows = async (other) =>
      other.stopping || (await this.#status(other))?.members.includes(server.address)
    await this.each((other) => eventually(`${other.name} knows ${name}`, () => knows(other)))
    this.servers = [...this.servers, server]
    return server
  }

  async #stop(server, signal) {
    this.servers = this.servers.filter((other) => other !== server)
    server.stopping = true
    server.child.kill(signal)
    if (signal === 'SIGKILL') return server.exited
    const exit = () => server.child.exitCode ?? server.child.signalCode
    await eventually(`exit of ${server.name}`, () => exit() !== null)
    assert.ok([this.scenario.exitCode ?? 0].flat().includes(exit()), `${server.name} exited with ${exit()}`)
  }

  async #query(server, { query, operation, args }) {
    const reply = await this.database.run(operation, args).then(
      (result) => [result],
      (error) => [undefined, error.message],
    )
    // The server may have been killed meanwhile.
    if (server.child.connected) server.child.send({ call: 'reply', args: [query, ...reply] }, () => {})
  }
}
