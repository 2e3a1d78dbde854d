// Measures how long a caller keeps choosing one of three servers after it has failed.
//
// Each server is in both systems, so they see the same failure. Consul is at its best: one agent in development mode
// runs the checks and holds the catalog in memory, the caller uses blocking queries, and a draining server
// deregisters itself.
import { setTimeout as sleep } from 'node:timers/promises'
import { MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { until } from '../../__test__/support/until.mjs'
import { Cluster } from '../../dist/index.js'
import { Fleet } from '../fleet.mjs'
import { table } from '../report.mjs'
import { startServer } from '../servers.mjs'
import { CHECK_INTERVALS, deregister, watchPassing } from './consul.mjs'

const SERVER = nodeCommand(new URL('server.mjs', import.meta.url))
/** The least time for which a server runs before it fails. A random second is added, for the phase of heartbeats. */
const WARM_UP_MS = 4_000
const TIMEOUT_MS = 60_000
/** A healthy server of three is never first in this many calls with a probability of 1e-7. */
const CALLS_PER_SAMPLE = 40

/** @type {Record<string, (server: MemberProcess) => unknown>} */
const FAILURES = {
  drains: (server) => server.call('drain'),
  'is killed': (server) => server.child.kill('SIGKILL'),
  freezes: (server) => server.child.kill('SIGSTOP'),
  'blocks its event loop': (server) => server.call('blockEventLoop'),
}

/**
 * Whether the caller may choose a server, by system.
 *
 * @param {Cluster} caller
 * @param {string} consulUrl
 * @param {AbortSignal} signal
 * @returns {[system: string, mayChoose: (name: string) => boolean][]}
 */
function choosers(caller, consulUrl, signal) {
  const firstChoice = () => caller.discover({ tags: { role: 'orders' } })[0]?.name
  return [
    ['hearsay', (name) => Array.from({ length: CALLS_PER_SAMPLE }, firstChoice).includes(name)],
    ...CHECK_INTERVALS.map((interval) => {
      const passing = watchPassing(consulUrl, interval, signal)
      return [`Consul, checks every ${interval.replace('s', ' s')}`, (name) => passing().includes(name)]
    }),
  ]
}

/** Waits until `condition` holds, and returns the time then. */
async function timeWhen(what, condition) {
  await until(what, TIMEOUT_MS, async () => condition(), 1)
  return performance.now()
}

/**
 * Prints the table.
 *
 * @param {number} runs how often each failure happens
 */
export async function printFailover(runs) {
  const consul = await startServer('consul')
  const consulUrl = `http://127.0.0.1:${consul.port}`
  await until(
    'Consul has a leader',
    TIMEOUT_MS,
    async () => (await fetch(`${consulUrl}/v1/catalog/nodes`)).ok,
  )
  await using caller = await Cluster.start({ logger: {} })
  const watching = new AbortController()
  const systems = choosers(caller, consulUrl, watching.signal)
  const fleet = new Fleet([consul])

  async function addServer() {
    const server = fleet.add(new MemberProcess('server', [...SERVER, caller.self.address, consulUrl]))
    const name = await server.call('name')
    for (const [system, mayChoose] of systems)
      await timeWhen(`${system} lists a server`, () => mayChoose(name))
    return { server, name }
  }

  /** Lets a new server fail, and returns the milliseconds until each system stops choosing it. */
  async function measure(fail) {
    const { server, name } = await addServer()
    await sleep(WARM_UP_MS + Math.random() * 1_000)
    const failedAt = performance.now()
    const failing = fail(server)
    const avoidedAt = await Promise.all(
      systems.map(([system, mayChoose]) => timeWhen(`${system} avoids a server`, () => !mayChoose(name))),
    )
    await failing
    await server.kill()
    // A drained server has done this itself.
    if (fail !== FAILURES.drains) await deregister(consulUrl, name)
    await timeWhen('the server is gone', () => caller.size === 3)
    return avoidedAt.map((at) => at - failedAt)
  }

  await addServer()
  await addServer()
  const columns = systems.map(([system]) => system)
  const rows = Object.keys(FAILURES).map((title) => ({
    title,
    unit: 'ms',
    runs: Object.fromEntries(columns.map((system) => [system, []])),
  }))
  for (let run = 1; run <= runs; run++) {
    console.error(`run ${run} of ${runs}`)
    for (const row of rows) {
      const times = await measure(FAILURES[row.title])
      for (const [index, system] of columns.entries()) row.runs[system].push(times[index])
    }
  }
  console.log(table(rows, columns))
  watching.abort()
  await fleet.stop()
}
