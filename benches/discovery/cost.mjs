// Measures the CPU time of `discover` in a real cluster, whose members all run in this process.
import { createTestCluster } from '../../dist/testing.js'
import { median } from '../processes.mjs'
import { number } from '../report.mjs'
import { startTable } from '../runner.mjs'

const TURNS = 9
/** Longer than `discover` caches the member list, so a sample includes reading that list again. */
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
    await using members = await createTestCluster(size, (index) => ({
      ...OPTIONS,
      profile: 'lan',
      tags: { app: 'shop', role: index < 10 ? 'orders' : 'web', url: `http://127.0.0.1:${index}` },
    }))
    const [caller] = members.clusters
    const discoverAll = () => caller.discover({ tags: { app: 'shop' } })
    const turns = Array.from({ length: TURNS }, () => [
      sampleCpuUs(discoverAll),
      sampleCpuUs(() => caller.discover({ tags: { role: 'orders' } })),
      sampleAfterPauseUs(discoverAll),
      sampleCpuUs(() => caller.members()),
    ])
    if (caller.size !== size) throw new Error(`only ${caller.size} of ${size} members are live`)
    row(number(size), ...turns[0].map((_, column) => number(median(turns.map((turn) => turn[column])))))
  }
}
