// Measures how two members repair many differing keys that lie scattered in a large state.
import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet, latest } from '../peers/cluster.mjs'
import { now } from '../processes.mjs'
import { COLD_MS, complete, cut, isEqual, settled, VALUE_BYTES } from './repair.mjs'
import { spent } from './spent.mjs'

/** One key of so many differs. */
const EVERY = 10
const POLL_MS = 10

/** Cuts the two members apart, writes keys again on one of them, heals, and waits until both are equal. */
async function repair(fleet, writer, keys) {
  await cut(fleet, writer)
  await fleet.one(writer, 'fill', { prefix: 'key/', count: keys, every: EVERY, bytes: VALUE_BYTES })
  await sleep(COLD_MS)
  const from = await spent(fleet)
  const healed = latest(await fleet.all('heal'))
  // The timed span is rounded outwards: from the last poll before anti-entropy sends a record to the first with equal roots.
  let began = healed
  let to
  do {
    await sleep(POLL_MS)
    const polled = now()
    to = await spent(fleet)
    if (polled > healed + 600_000)
      throw new Error('the replicas still differ ten minutes after the partition healed')
    if (to.syncRecords === from.syncRecords) began = polled
  } while (!(await isEqual(fleet)))
  const equal = now()
  to = await spent(fleet)
  if (to.syncRecords === from.syncRecords) throw new Error('the keys arrived without anti-entropy')
  const sent = (value) => to[value] - from[value]
  const count = Math.ceil(keys / EVERY)
  return {
    keys: count,
    beganMs: began - healed,
    equalMs: equal - healed,
    keysPerSecond: (count / (equal - began)) * 1_000,
    bytesPerKey: sent('bytes') / count,
    datagrams: sent('datagrams'),
    records: sent('records'),
    sessions: sent('sessions'),
    cpuMs: sent('cpuMs'),
  }
}

/**
 * Each of the two members is the one that has written once, because only one of them begins the session.
 *
 * @param {{ keys: number, say: (text: string) => void }} plan
 */
export async function measure({ keys, say }) {
  const fleet = await ClusterFleet.start({ members: 1 })
  try {
    await fleet.one(0, 'fill', { prefix: 'key/', count: keys, bytes: VALUE_BYTES })
    say(`${keys} keys written`)
    await sleep(4_000)
    await fleet.grow(1)
    await complete(fleet, keys)
    const repairs = []
    for (const writer of [0, 1]) {
      await settled(fleet)
      repairs.push(await repair(fleet, writer, keys))
      say(`repaired the writes of member ${writer}`)
    }
    return { keys, repairs }
  } finally {
    await fleet.stop()
  }
}
