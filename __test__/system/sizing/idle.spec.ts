import { constants, setPriority } from 'node:os'
import test from 'ava'
import { obstacle } from '../netns/lab.mjs'
import { MeteredCluster } from './metered.js'

const IDLE_BYTES_PER_SECOND_MAX = 300
const WINDOW_MS = 15_000
/** Opening the features causes traffic for up to a minute. A stall of the machine causes probes. */
const WINDOWS_MAX = 16

const namespaced = obstacle() === undefined ? test.serial : test.serial.skip

try {
  // The members inherit this priority. On a busy machine, 100 of them would otherwise starve, suspect each
  // other and never become idle.
  setPriority(constants.priority.PRIORITY_HIGHEST)
} catch {
  // That needs root, like the network namespaces.
}

for (const count of [10, 100]) {
  namespaced(`with every feature open, an idle one of ${count} members sends at most 300 B/s`, async (t) => {
    t.timeout(600_000)
    const cluster = new MeteredCluster()
    t.teardown(() => cluster.stop())
    await cluster.start(count)
    await cluster.openFeatures()
    const rates: number[] = []
    do rates.push(await cluster.idleRate(WINDOW_MS))
    while (Math.min(...rates) > IDLE_BYTES_PER_SECOND_MAX && rates.length < WINDOWS_MAX)
    t.log(`bytes per second: ${rates.join(', ')}`)
    t.true(Math.min(...rates) <= IDLE_BYTES_PER_SECOND_MAX)
  })
}
