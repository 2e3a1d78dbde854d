// Moves rows between replicas: to a new owner, among a shard's owners, and away from a former owner.
import type { RosterFill } from 'hearsay'
import { ownersOf, QUORUM, type Replica, SHARD_IDS } from './replica.ts'

const CONCURRENT_SHARDS = 8
const SHARD_COPY_TIMEOUT_MS = 600_000

async function forEachShard(ids: number[], work: (id: number) => Promise<void>): Promise<void> {
  for (let at = 0; at < ids.length; at += CONCURRENT_SHARDS)
    await Promise.all(ids.slice(at, at + CONCURRENT_SHARDS).map(work))
}

/** Copies this member's new shards from a quorum of their owners, which together have every acknowledged write. */
export async function fill(
  replica: Replica,
  { current, next, signal }: Parameters<RosterFill>[0],
): Promise<void> {
  const { name: to, roster } = replica
  const { version } = roster
  const dead = roster.members().flatMap(({ name, live }) => (live ? [] : name))
  const needed = SHARD_IDS.filter((id) => {
    const [before, after] = [ownersOf(current, id), ownersOf(next, id)]
    // If a shard gets fewer owners, those that stay may be the ones that have missed a write.
    return after.includes(to) && (!before.includes(to) || after.length < before.length)
  })
  await forEachShard(needed, async (id) => {
    const owners = ownersOf(current, id)
    let missing = Math.min(QUORUM, owners.length)
    let cause: unknown
    // One owner at a time, so that the second sends only what the first lacks.
    for (const owner of owners.filter((name) => !dead.includes(name))) {
      try {
        await replica.call(owner, version, 'push', { id, to }, { timeoutMs: SHARD_COPY_TIMEOUT_MS, signal })
        if (--missing === 0) return
      } catch (error) {
        cause = error
      }
    }
    if (missing > 0)
      throw new Error(`cannot copy shard ${id} from a quorum of ${owners.join(', ')}`, { cause })
  })
}

/** Sends each owner the rows that it lacks, and deletes the shards that have moved away. Failures wait for the next round. */
export async function repair(replica: Replica): Promise<void> {
  const { roster, name } = replica
  const { version, next } = roster
  const held = SHARD_IDS.filter((id) => replica.shard(id).items.size > 0)
  const owners = new Map(held.map((id) => [id, ownersOf(roster, id)]))
  const repaired = new Set<string>()
  const repairPeer = async (peer: string): Promise<void> => {
    const roots = await replica.call(peer, version, 'roots', null)
    const differing = held.filter(
      (id) => owners.get(id)?.includes(peer) && replica.shard(id).tree.root() !== roots[id],
    )
    await forEachShard(differing, (id) => replica.push(id, peer, version))
    repaired.add(peer)
  }
  const peers = [...new Set([...owners.values()].flat())].filter((peer) => peer !== name)
  await Promise.allSettled(peers.map(repairPeer))
  // During a change, this member also holds the shards that it is about to own.
  if (next !== undefined || roster.version !== version) return
  // This member is never in `repaired`, so its own shards stay.
  for (const [id, names] of owners)
    if (names.length > 0 && names.every((owner) => repaired.has(owner))) replica.shard(id).clear()
}
