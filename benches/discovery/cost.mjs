// Measures the CPU time of `discover` in a real cluster, whose members all run in this process.
import { createTestCluster } from '../../dist/testing.js'
import { median } from '../processes.mjs'
import { number } from '../report.mjs'
import { startTable } from '../runner.mjs'

const TURNS = 9
/** A sample outlasts the cached member list, so it includes reading that list again. */
const SAMPLE_MS = 400
/** One thread drives all these members, so they are patient with each other. That does not affect `discover`. */
const OPTIONS = {
  failureDetector: { heartbeatIntervalMs: 5_000, minStdDevMs: 10_000, patienceMs: 60_000 },
  joinTimeoutMs: 60_000,
  logger: {},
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
 * Prints the table.
 *
 * @param {number[]} sizes the numbers of members
 */
export async function printCost(sizes) {
  const row = startTable('members', 'all match, µs', 'ten match, µs', '`members()`, µs')
  for (const size of sizes) {
    await using members = await createTestCluster(size, (index) => ({
      ...OPTIONS,
      profile: 'lan',
      tags: { app: 'shop', role: index < 10 ? 'orders' : 'web', url: `http://127.0.0.1:${index}` },
    }))
    const [caller] = members.clusters
    const calls = [
      () => caller.discover({ tags: { app: 'shop' } }),
      () => caller.discover({ tags: { role: 'orders' } }),
      () => caller.members(),
    ]
    const turns = Array.from({ length: TURNS }, () => calls.map(sampleCpuUs))
    if (caller.size !== size) throw new Error(`only ${caller.size} of ${size} members are live`)
    row(number(size), ...calls.map((_, column) => number(median(turns.map((turn) => turn[column])))))
  }
}
