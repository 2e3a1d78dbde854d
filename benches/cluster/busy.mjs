// Measures how a member repairs missed deletes while another member writes without a pause.
import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet, latest } from '../peers/cluster.mjs'
import { complete, cut, VALUE_BYTES } from './repair.mjs'
import { spent } from './spent.mjs'

const [WRITER, ABSENT] = [0, 1]
const TOKENS = { prefix: 'token/', count: 100 }
const PARTITION_MS = 12_000
/** The writes continue for this long after the heal, so that the longest `set` covers the whole repair. */
const AFTER_HEAL_MS = 10_000
const TIMEOUT_MS = 60_000

/**
 * One of two members writes new keys with a TTL of a second. The other misses 100 deletes in a partition.
 *
 * @param {{ rate: number, steadyMs: number, say: (text: string) => void }} plan `rate`: writes a second; `steadyMs`: time before the partition
 */
export async function measure({ rate, steadyMs, say }) {
  const fleet = await ClusterFleet.start({ members: 2 })
  try {
    await fleet.one(WRITER, 'fill', { ...TOKENS, bytes: VALUE_BYTES })
    await complete(fleet, TOKENS.count)
    const before = await spent(fleet)
    await fleet.one(WRITER, 'churn', { rate })
    await sleep(steadyMs)
    const steady = await fleet.one(WRITER, 'churned')
    const after = await spent(fleet)

    await cut(fleet, ABSENT)
    await fleet.one(WRITER, 'remove', TOKENS)
    await sleep(PARTITION_MS)
    const missed = await fleet.one(ABSENT, 'removed', { ...TOKENS, timeoutMs: 0 })
    if (missed.left !== TOKENS.count) throw new Error('deletes arrived during the partition')
    await fleet.one(WRITER, 'churned')
    const healed = latest(await fleet.all('heal'))
    const [{ at, left }] = await Promise.all([
      fleet.one(ABSENT, 'removed', { ...TOKENS, timeoutMs: TIMEOUT_MS }),
      sleep(AFTER_HEAL_MS),
    ])
    const repairing = await fleet.one(WRITER, 'churned')
    say(`${TOKENS.count - left} deletes repaired at ${rate} writes a second`)
    return {
      rate,
      achievedRate: repairing.rate,
      lastDeleteMs: at === null ? null : at - healed,
      deletesLeft: left,
      longestSetMs: repairing.longestMs,
      longestSetBeforeMs: steady.longestMs,
      repairPercentBefore: (100 * (after.syncBytes - before.syncBytes)) / (after.bytes - before.bytes),
    }
  } finally {
    await fleet.stop()
  }
}
