import { constants, setPriority } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { obstacle } from '../netns/lab.mjs'
import { DelayMeter } from '../trials/delays.ts'
import { meanIdleRate, WINDOW_MS } from './idle-rate.ts'
import { MeteredCluster, SETTLE_MS } from './metered.ts'

const IDLE_BYTES_PER_SECOND_MAX = 300
/** A process is starved if it waits this long for a CPU in a second, beyond the ordinary latency. */
const STARVED_MS = 100

const namespaced = obstacle() === undefined ? test : test.skip

try {
  // The members inherit this priority. On a busy machine, 100 of them would otherwise starve, suspect each
  // other and never become idle.
  setPriority(constants.priority.PRIORITY_HIGHEST)
} catch {
  // That needs root, like the network namespaces.
}

for (const count of [10, 100]) {
  namespaced(`with every feature open, an idle one of ${count} members sends at most 300 B/s`, async (t) => {
    t.timeout(1_200_000)
    const cluster = new MeteredCluster()
    t.teardown(() => cluster.stop())
    await cluster.start(count)
    await cluster.openFeatures()
    await sleep(SETTLE_MS)
    const meter = new DelayMeter(() => cluster.pids)
    t.teardown(() => meter.stop())
    const rates: string[] = []
    t.teardown(() => t.log(`bytes per second: ${rates.join(', ')}`))
    const mean = await meanIdleRate(async () => {
      const rate = await cluster.idleRate(WINDOW_MS)
      const isStarved = meter.delays.splice(0).some(({ ms }) => ms >= STARVED_MS)
      rates.push(`${rate}${isStarved ? ' (starved)' : ''}`)
      return { rate, isStarved }
    })
    t.true(mean <= IDLE_BYTES_PER_SECOND_MAX, `${Math.round(mean)} B/s`)
  })
}

test('a burst in each minute counts as idle traffic, unless the machine was short of CPU', async (t) => {
  const meanWith = (period: number, isStarved: boolean) => {
    let n = 0
    return meanIdleRate(async () =>
      ++n % period === 0 ? { rate: 2_000, isStarved } : { rate: 200, isStarved: false },
    )
  }
  t.is(await meanWith(12, false), 350)
  t.is(await meanWith(12, true), 200)
  await t.throwsAsync(meanWith(3, true), { message: /short of CPU/ })
})
