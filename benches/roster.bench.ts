// How one member's CPU time and memory grow with the size of its roster. The other members exist only as the state
// entries that they would write.
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { RosterRecord } from '../ts/coordination/roster/record.ts'
import { Cluster, HashRing, type Placement } from '../ts/index.ts'
import { hostOf, State } from '../ts/state/state.ts'
import { SPACES } from '../ts/state/watchers.ts'
import { startTable } from './runner.mjs'
import { cpuMsOf, memoryMb } from './usage.ts'

const CHANGES = 10
const LOOKUPS = 200_000
/** Enough rings that their memory exceeds the noise. */
const RING_MEMBERS_TOTAL = 30_000
const SHARDS = Array.from({ length: 128 }, (_, id) => `shard/${id}`)

const path = mkdtempSync(join(tmpdir(), 'hearsay-roster-'))
const member = await Cluster.start({ name: 'self', storage: { path }, logger: {} })
const stored = new State({ ...hostOf(member.state), space: `${SPACES}hearsay/rosters\0`, codec: 'json' })

/** Looks up every shard in both placements, as a real `fill` does, but copies nothing. */
function fill({ current, next }: { current: Placement; next: Placement }): void {
  for (const shard of SHARDS) for (const placement of [current, next]) placement.owners(shard, 3)
}

/** Replaces the other members of a roster by new ones, and waits until the change is complete. */
async function change(name: string, size: number): Promise<void> {
  const [roster, key] = [member.roster(name), `${name}\0`]
  const record = stored.get(key) as unknown as RosterRecord
  const version = record.version + 1
  const others = Array.from({ length: size - 1 }, (_, i) => ({
    name: `db-${i}`,
    weight: 1,
    zone: `zone-${i % 3}`,
    directory: version.toString(16).padStart(16, '0'),
  }))
  stored.set(key, { ...record, version, next: [record.current[0], ...others] })
  await once(roster, 'change')
  for (const other of others) stored.set(key + other.name, version, { ephemeral: true })
  while (roster.next) await once(roster, 'change')
  roster.owners('any', 3)
}

/** Rings stay alive, so that a later row cannot reuse their memory. */
const rings: HashRing[] = []

/** The resident memory of one ring, which is in the addon. */
function ringKb(size: number): number {
  const nodes = Array.from({ length: size }, (_, i) => ({ name: `db-${i}` }))
  const [count, before] = [RING_MEMBERS_TOTAL / size, process.memoryUsage.rss()]
  for (let i = 0; i < count; i++) {
    rings.push(new HashRing(nodes, { zoneAware: true }))
    rings.at(-1)?.owners('any', 3)
  }
  return Math.round((process.memoryUsage.rss() - before) / count / 1_000)
}

async function measure(name: string, size: number): Promise<(string | number)[]> {
  const emptyMb = memoryMb()
  const roster = member.roster(name)
  await roster.join(fill)
  await change(name, size)
  const changesMs = await cpuMsOf(async () => {
    for (let count = 0; count < CHANGES; count++) await change(name, size)
  })
  const lookupsMs = await cpuMsOf(() => {
    for (let i = 0; i < LOOKUPS; i++) roster.owners(SHARDS[i % SHARDS.length] as string, 3)
  })
  const usedKb = Math.round((memoryMb() - emptyMb) * 1_000)
  return [size, (changesMs / CHANGES).toFixed(1), ((lookupsMs * 1_000) / LOOKUPS).toFixed(2), usedKb]
}

// Let the compiler optimise before the first row.
for (const name of ['warm-up 1', 'warm-up 2']) await measure(name, 100)
const row = startTable('members', 'change, ms', 'owners, µs', 'heap, kB', 'ring, kB')
for (const size of [10, 100, 1_000]) row(...(await measure(`roster of ${size}`, size)), ringKb(size))
await member.stop()
rmSync(path, { recursive: true })
