// Measures how soon the other members know of killed processes: from the kill to the event `memberDied` in their processes.

import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet } from '../peers/cluster.mjs'
import { median } from '../processes.mjs'
import { repeat } from '../runner.mjs'

/** Pause after a start. By then all members know each other, and their lines (idle connections that reveal killed processes) are open. */
const SETTLE_MS = 4_000
const TIMEOUT_MS = 60_000

export const summary = (times) => ({
  median: median(times),
  min: Math.min(...times),
  max: Math.max(...times),
})

/**
 * Kills and restarts one member after the other, and then half of all members at once.
 *
 * @param {{ members: number, crashes: number, halves: number, say: (text: string) => void }} plan
 */
export async function measure({ members, crashes, halves, say }) {
  const fleet = await ClusterFleet.start({ members })
  const run = async (times, choose) => {
    const runs = await repeat(times, async (i) => {
      await sleep(SETTLE_MS)
      const victims = choose(i)
      const killed = fleet.processes.filter(({ first }) => victims.includes(first))
      const one = await fleet.crash(killed, TIMEOUT_MS)
      if (one.lastMs === Number.POSITIVE_INFINITY)
        throw new Error(`${victims} are not dead everywhere after ${TIMEOUT_MS} ms`)
      say(`${victims.length} of ${members} killed: detected by all after ${one.lastMs.toFixed(0)} ms`)
      await fleet.grow(...victims)
      await fleet.full(TIMEOUT_MS)
      return one
    })
    return {
      firstMs: summary(runs.map((one) => one.firstMs)),
      lastMs: summary(runs.map((one) => one.lastMs)),
      falseDeaths: runs.reduce((sum, one) => sum + one.wrong, 0),
    }
  }
  try {
    // The first member is never killed, because the others need it as a seed when they restart.
    const one = await run(crashes, (i) => [1 + ((i * 7) % (members - 1))])
    const half = await run(halves, () => Array.from({ length: members >> 1 }, (_, i) => members - 1 - i))
    return { members, crashes, halves, one, half }
  } finally {
    await fleet.stop()
  }
}
