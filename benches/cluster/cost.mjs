// Measures the processor time of an idle member and of one update, for whole processes.

import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet } from '../peers/cluster.mjs'
import { load } from '../peers/questions.mjs'
import { median, usage } from '../processes.mjs'
import { repeat } from '../runner.mjs'
import { rates, spent } from './spent.mjs'

/** After this time a process has finished the work that follows its start. */
const QUIET_MS = 12_000

/**
 * Starts each member in its own process. Measures them while they are idle, while all write in turn, and while the same loops run
 * without writing.
 *
 * @param {{ members: number, rate: number, seconds: number, repetitions: number, say: (text: string) => void }} plan
 * `rate` is of all members together, updates a second
 */
export async function measure({ members, rate, seconds, repetitions, say }) {
  const fleet = await ClusterFleet.start({ members })
  try {
    /** Runs the loops once, and returns what the processes used meanwhile. */
    const round = async (number, write) => {
      const before = await spent(fleet)
      const parts = await load(fleet, number, rate, seconds, { write })
      // Waits until the last writes have reached all members.
      await sleep(250)
      const after = await spent(fleet)
      const used = (field) => after[field] - before[field]
      return {
        written: parts.reduce((sum, part) => sum + part.written, 0),
        cpuMs: used('cpuMs'),
        threadMs: used('threadMs'),
        datagrams: used('datagrams'),
      }
    }
    await sleep(QUIET_MS)
    const before = await spent(fleet)
    await sleep(seconds * 2_000)
    const { cpuMsPerSecond: idleMsPerSecond } = rates(fleet, before, await spent(fleet))
    const megabytes = median(fleet.processes.map(({ child }) => usage(child.pid).rssBytes / 2 ** 20))
    await round(0, true)
    const runs = await repeat(repetitions, async (i) => {
      const idle = await round(i + 1, false)
      const busy = await round(i + 1, true)
      const applied = busy.written * members
      const run = {
        usPerRecord: ((busy.cpuMs - idle.cpuMs) * 1_000) / applied,
        threadUsPerRecord: ((busy.threadMs - idle.threadMs) * 1_000) / applied,
        datagramsPerRecord: (busy.datagrams - idle.datagrams) / applied,
      }
      say(
        `${run.usPerRecord.toFixed(1)} µs per update, including ${run.threadUsPerRecord.toFixed(1)} µs on the protocol thread`,
      )
      return run
    })
    const middle = Object.keys(runs[0]).map((field) => [field, median(runs.map((run) => run[field]))])
    return { members, rate, idleMsPerSecond, megabytes, ...Object.fromEntries(middle) }
  } finally {
    await fleet.stop()
  }
}
