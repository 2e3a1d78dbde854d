// Measures how newcomers copy a large state, and how anti-entropy repairs a few keys that differ.
import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet, latest } from '../peers/cluster.mjs'
import { rates, spent } from './spent.mjs'

const MEMBERS = 5
const KEY_BYTES = 12
export const VALUE_BYTES = 100
/** Bytes of an entry beside key and value: two lengths, stamp, writer, flags. */
const ENTRY_BYTES = 2 + 8 + 8 + 1
/** What has to move so that a member gets so many keys. */
export const floorBytes = (keys) => keys * (KEY_BYTES + VALUE_BYTES + ENTRY_BYTES)
/** Within this time members stop spreading a write as a rumor, even on a slow machine. */
export const COLD_MS = 20_000

/** Cuts one member off from the others. */
export async function cut(fleet, member) {
  const addresses = (hosts) => hosts.map(({ ports: [port] }) => `127.0.0.1:${port}`)
  const [own, others] = [true, false].map((isOwn) =>
    fleet.processes.filter(({ first }) => (first === member) === isOwn),
  )
  for (const host of own) await host.call('cut', { addresses: addresses(others) })
  for (const host of others) await host.call('cut', { addresses: addresses(own) })
}

/** Waits until all members have so many keys. Returns when that was. */
export async function complete(fleet, count) {
  const at = latest(await fleet.all('complete', { count, timeoutMs: 600_000 }))
  if (at === null) throw new Error(`not all members have ${count} keys after ten minutes`)
  return at
}

/** Whether all members have the same Merkle root. */
export const isEqual = async (fleet) => new Set((await fleet.all('roots')).flat()).size === 1

/** Waits until all members have the same Merkle root and no rumor is being spread, and then for a moment in which nothing happens. */
export async function settled(fleet, timeoutMs = 30_000) {
  const end = performance.now() + timeoutMs
  while (!(await isEqual(fleet)) || (await spent(fleet)).hot > 0) {
    if (performance.now() > end) throw new Error(`roots differ or rumors are hot after ${timeoutMs} ms`)
    await sleep(50)
  }
  await sleep(2_000)
}

/**
 * Writes keys on a member that is cut off, waits until it does not spread them as rumors any more, and heals. So only anti-entropy can
 * bring the keys to the others.
 *
 * @param {ClusterFleet} fleet
 * @param {number} count
 * @param {number} held how many keys there are before
 * @param {{ bytesPerSecond: number, datagramsPerSecond: number }} idle
 */
async function differ(fleet, count, held, idle) {
  const prefix = `d${String(count).padStart(3, '0')}`
  await cut(fleet, 0)
  const { at: written } = await fleet.one(0, 'fill', { prefix, count, bytes: VALUE_BYTES })
  await sleep(COLD_MS)
  const from = await spent(fleet)
  const healed = latest(await fleet.all('heal'))
  const repaired = await complete(fleet, held + count)
  // Waits for messages that are still on their way, because they belong to the cost.
  await sleep(500)
  const to = await spent(fleet)
  const seconds = ((to.at - from.at) / 1_000) * MEMBERS
  const sent = (value) => to[value] - from[value]
  if (sent('sessions') === 0) throw new Error('the keys came without anti-entropy')
  return {
    keys: count,
    cutMs: healed - written,
    repairedMs: repaired - healed,
    sinceWriteMs: repaired - written,
    datagrams: Math.round(sent('datagrams') - idle.datagramsPerSecond * seconds),
    bytes: Math.round(sent('bytes') - idle.bytesPerSecond * seconds),
    syncBytes: sent('syncBytes'),
    sessions: sent('sessions'),
    records: sent('records'),
    ids: sent('ids'),
    floorBytes: floorBytes(count) * (MEMBERS - 1),
  }
}

/**
 * @param {{ keys: number, differing: number[], idleMs: number, say: (text: string) => void }} plan
 */
export async function measure({ keys, differing, idleMs, say }) {
  const fleet = await ClusterFleet.start({ members: 1 })
  try {
    await fleet.one(0, 'fill', { prefix: 'key/', count: keys, bytes: VALUE_BYTES })
    say(`${keys} keys written`)
    await sleep(4_000)
    const from = await spent(fleet)
    const began = await fleet.grow(...Array.from({ length: MEMBERS - 1 }, (_, i) => i + 1))
    const until = await complete(fleet, keys)
    const to = await spent(fleet)
    const fill = {
      keys,
      ms: until - began,
      bytes: to.bytes - from.bytes,
      floorBytes: floorBytes(keys) * (MEMBERS - 1),
      cpuMs: to.cpuMs - from.cpuMs,
    }
    say('the new members have all keys')
    await settled(fleet)
    const quiet = await spent(fleet)
    await sleep(idleMs)
    const idle = rates(fleet, quiet, await spent(fleet))
    const repairs = []
    let held = keys
    for (const count of differing) {
      repairs.push(await differ(fleet, count, held, idle))
      held += count
      say(`${count} differing keys are repaired`)
      await settled(fleet)
    }
    return { members: MEMBERS, processes: MEMBERS, idle, fill, repairs }
  } finally {
    await fleet.stop()
  }
}
