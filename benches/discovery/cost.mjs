// Measures the CPU time of `discover` in a real cluster, whose other members run in child processes.
import { MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { Cluster } from '../../dist/index.js'
import { Fleet } from '../fleet.mjs'
import { median } from '../processes.mjs'
import { number } from '../report.mjs'
import { startTable } from '../runner.mjs'

const TURNS = 9
/** Longer than `discover` caches the member list, so a sample includes reading that list again. */
const SAMPLE_MS = 400
const HOST = nodeCommand(new URL('host.mjs', import.meta.url))
const MEMBERS_PER_HOST = 50
const JOIN_TIMEOUT_MS = 600_000

/**
 * All members share one machine, so they are patient with each other. That does not affect `discover`.
 *
 * @param {number} index
 */
const optionsOf = (index) => ({
  name: `m${index}`,
  tags: { app: 'shop', role: index < 10 ? 'orders' : 'web', url: `http://127.0.0.1:${index}` },
  failureDetector: { minStdDevMs: 5_000, patienceMs: 30_000 },
  joinTimeoutMs: 60_000,
})

/**
 * Starts members until the caller's cluster has this size. Each host starts one at a time.
 *
 * @param {Cluster} caller
 * @param {number} size
 */
async function startOthers(caller, size) {
  const fleet = new Fleet()
  const fill = async (_, number) => {
    const host = fleet.add(new MemberProcess(`host ${number}`, HOST))
    const first = 1 + number * MEMBERS_PER_HOST
    for (let index = first; index < Math.min(size, first + MEMBERS_PER_HOST); index++)
      await host.call('start', { ...optionsOf(index), seeds: [caller.self.address] })
  }
  await Promise.all(Array.from({ length: Math.ceil((size - 1) / MEMBERS_PER_HOST) }, fill))
  await caller.waitFor({ members: size, timeoutMs: JOIN_TIMEOUT_MS })
  return fleet
}

/**
 * The CPU time of the JavaScript thread for one call, in microseconds.
 *
 * @param {() => unknown} call
 */
function sampleCpuUs(call) {
  const before = process.threadCpuUsage()
  let calls = 0
  for (const end = performance.now() + SAMPLE_MS; performance.now() < end; calls += 10)
    for (let i = 0; i < 10; i++) call()
  const { user, system } = process.threadCpuUsage(before)
  return (user + system) / calls
}

/**
 * The duration of one call after a pause, in microseconds. Such a call reads the member list, with cold CPU caches.
 *
 * @param {() => unknown} call
 */
function sampleAfterPauseUs(call) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, SAMPLE_MS)
  const before = performance.now()
  call()
  return (performance.now() - before) * 1_000
}

/**
 * Prints the table.
 *
 * @param {number[]} sizes the numbers of members
 */
export async function printCost(sizes) {
  const row = startTable('members', 'all match, µs', 'ten match, µs', 'after a pause, µs', '`members()`, µs')
  for (const size of sizes) {
    const caller = await Cluster.start({ ...optionsOf(0), logger: {} })
    const fleet = await startOthers(caller, size)
    const discoverAll = () => caller.discover({ tags: { app: 'shop' } })
    const turns = Array.from({ length: TURNS }, () => [
      sampleCpuUs(discoverAll),
      sampleCpuUs(() => caller.discover({ tags: { role: 'orders' } })),
      sampleAfterPauseUs(discoverAll),
      sampleCpuUs(() => caller.members()),
    ])
    if (caller.size !== size) throw new Error(`only ${caller.size} of ${size} members are live`)
    row(number(size), ...turns[0].map((_, column) => number(median(turns.map((turn) => turn[column])))))
    await Promise.all([caller.stop(), fleet.stop()])
  }
}
