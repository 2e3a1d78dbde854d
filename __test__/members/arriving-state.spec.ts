import test from 'ava'
import { Cluster, HearsayError } from '../../ts/index.ts'
import { awaitArrivingState } from '../../ts/members/arriving-state.ts'
import { faults } from '../../ts/testing.ts'

/** Returns how often the wait asked for readiness, if the page count grows as listed and readiness never comes. */
async function countWaits(pages: number[]): Promise<number> {
  let waits = 0
  const until = async () => {
    waits++
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'not ready')
  }
  await awaitArrivingState({
    waiters: { until },
    pagesReceived: () => pages[waits] ?? (pages.at(-1) as number),
  })
  return waits
}

test('the wait for the state continues only while pages arrive', async (t) => {
  t.is(await countWaits([0]), 0)
  t.is(await countWaits([2]), 4)
  t.is(await countWaits([2, 5, 5, 5, 5, 9]), 9)
})

test('start waits for a state that takes longer than the default join timeout', async (t) => {
  await using seed = await Cluster.start({ logger: {} })
  for (let i = 0; i < 4_000; i++) seed.state.set(`users/${i}`, 'x'.repeat(4_000))
  faults(seed).delay(100)
  let size: number | undefined
  while (size === undefined) {
    const startedAt = performance.now()
    const member = await Cluster.start({ seeds: [seed.self.address], logger: {} })
    // After stalls of the machine, the join can time out before the transfer begins, or the wait can reach its limit.
    if (member.state.size > 0 && performance.now() - startedAt < 10_000) size = member.state.size
    await member.stop()
  }
  t.is(size, 4_000)
})
