// Measures how a newcomer copies a large state, and whether the heartbeats of the member that sends it arrive late at a third one.
import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet } from '../peers/cluster.mjs'
import { quantile } from '../processes.mjs'
import { complete, floorBytes, VALUE_BYTES } from './repair.mjs'

/** The interval is short, so that many heartbeats are sent while the state is copied. */
const OPTIONS = { failureDetector: { heartbeatIntervalMs: 100 } }

const jitter = (gaps) => ({
  beats: gaps.length,
  p99Ms: quantile(gaps, 0.99),
  maxMs: quantile(gaps, 1),
})

/**
 * @param {{ keys: number, idleMs: number, say: (text: string) => void }} plan
 */
export async function measure({ keys, idleMs, say }) {
  const fleet = await ClusterFleet.start({ members: 1, options: OPTIONS })
  try {
    await fleet.one(0, 'fill', { prefix: 'key/', count: keys, bytes: VALUE_BYTES })
    await fleet.grow(1)
    await complete(fleet, keys)
    say(`two members hold ${keys} keys`)
    // The newcomer copies the state from one of the two members. So each of them records the heartbeats of the other.
    const both = (call) =>
      Promise.all([0, 1].map((member) => fleet.one(member, call, { name: `m${1 - member}` })))
    await both('observe')
    await sleep(2_000)
    await both('gaps')
    await sleep(idleMs)
    const idle = (await both('gaps')).flat()
    const from = await both('spent')
    const began = await fleet.grow(2)
    const ms = (await complete(fleet, keys)) - began
    const during = await both('gaps')
    const to = await both('spent')
    const sent = (field) => to.map((part, i) => part[field] - from[i][field])
    const frames = sent('frameBytes')
    const source = frames[0] > frames[1] ? 0 : 1
    return {
      keys,
      ms,
      bytes: sent('bytes').reduce((a, b) => a + b),
      floorBytes: floorBytes(keys),
      sourceCpuMs: sent('cpuMs')[source],
      heartbeatMs: OPTIONS.failureDetector.heartbeatIntervalMs,
      idle: jitter(idle),
      during: jitter(during[1 - source]),
    }
  } finally {
    await fleet.stop()
  }
}
