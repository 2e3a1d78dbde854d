// A Dynamo-style store. Each key is in the memory of three members, so capacity grows with the cluster.
// Reads and writes wait for two replicas, the last writer wins, and Merkle trees find what a replica lacks.
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster } from 'hearsay'
import { byAge, type Item, SHARDS, Shard, shardOf } from './shard.ts'

/** A replica that lacks a key answers `'absent'`, or `null` while it may still be receiving the key's shard. */
type Answer = Item | 'absent' | null

export interface Schema {
  queries: {
    read: (key: string) => Answer
    write: (items: Item[]) => null
    /** The Merkle root of each shard, or `null` where the member is not an owner. */
    roots: (request: null) => (string | null)[]
  }
}

interface RepairSchema {
  /** The request is a shard's ID in one byte, followed by a question of `diffRemote`. */
  queries: { compare: (request: Uint8Array) => Uint8Array }
}

const REPLICAS = 3
const QUORUM = 2
const REPAIR_INTERVAL_MS = 1_000
const CONCURRENT_REPAIRS = 8
/** A drain gives up after retrying for this long without progress. */
const DRAIN_RETRY_FOR_MS = 10_000
const SHARD_IDS = Array.from({ length: SHARDS }, (_, id) => id)
const EMPTY = new Shard()

/** Resolves with the first `QUORUM` results. */
function quorum<T>(calls: Promise<T>[]): Promise<T[]> {
  return new Promise((resolve, reject) => {
    const results: T[] = []
    const counted = calls.map(async (call) => results.push(await call) === QUORUM && resolve(results))
    void Promise.allSettled(counted).then(() => reject(new Error(`fewer than ${QUORUM} replicas answered`)))
  })
}

const newest = (found: Answer[]): Item | undefined =>
  found
    .filter((item) => item !== null && item !== 'absent')
    .sort(byAge)
    .at(-1)

export async function startStore(cluster: Cluster<Schema>) {
  const self = cluster.self.name
  const ring = cluster.ring({ filter: { tags: { role: 'store' } } })
  const repairs = cluster.namespace<RepairSchema>('repair', { codec: 'bytes' })
  const shards = new Map<number, Shard>()
  const owners = (id: number) => ring.owners(`shard/${id}`, REPLICAS)
  const isMine = (id: number) => owners(id).includes(self)
  const isHeld = (id: number) => shards.has(id) || isMine(id)
  const treeOf = (id: number) => (shards.get(id) ?? EMPTY).tree
  const items = () => [...shards.values()].flatMap((shard) => [...shard.items.values()])
  /** Has `shard/peer` for each replica that has been equal to this member's since the ring last changed. */
  let matches = new Set<string>()
  let isDraining = false

  /** Publishes which shards this member may have keys of, so that reads find them until they are handed over. */
  async function announceShards(): Promise<void> {
    const { tags } = cluster.self
    const held = SHARD_IDS.map((id) => Number(isHeld(id))).join('')
    if (held !== tags.shards) await cluster.updateTags({ ...tags, shards: held })
  }

  const holders = (id: number) =>
    cluster.members().flatMap(({ name, tags }) => (tags.shards?.[id] === '1' ? name : []))
  const isComplete = (id: number) =>
    holders(id).every((peer) => peer === self || matches.has(`${id}/${peer}`))
  const readFrom = (peers: string[], key: string) =>
    Promise.all(peers.map((peer) => cluster.request(peer, 'read', key).catch(() => null)))

  async function read(key: string): Promise<Answer[]> {
    const id = shardOf(key)
    // New owners may still be empty. Former owners go first, because they drop a shard only once all new owners have it.
    const formerOwners = holders(id).filter((peer) => !owners(id).includes(peer))
    const moving = await readFrom(formerOwners, key)
    return [...moving, ...(await quorum(owners(id).map((peer) => cluster.request(peer, 'read', key))))]
  }

  /** Sends a peer this member's side of each difference, and returns the shards that it has confirmed. */
  async function repair(peer: string): Promise<number[]> {
    // An answer from before a ring change must not count after it.
    const currentMatches = matches
    const roots = await cluster.request(peer, 'roots', null)
    for (const id of SHARD_IDS) if (treeOf(id).root() === roots[id]) currentMatches.add(`${id}/${peer}`)
    const common = [...shards].filter(([id]) => roots[id] !== null)
    const differing = common.filter(([id, { tree }]) => tree.root() !== roots[id])
    const repairShard = async ([id, shard]: [number, Shard]) => {
      const keys = await shard.tree.diffRemote((question) =>
        repairs.request(peer, 'compare', Buffer.concat([Uint8Array.of(id), question])),
      )
      for (const batch of shard.batches(keys)) await cluster.request(peer, 'write', batch)
    }
    while (differing.length > 0) await Promise.all(differing.splice(0, CONCURRENT_REPAIRS).map(repairShard))
    return common.map(([id]) => id)
  }

  /** Repairs all peers, and drops each shard that has moved to other owners. The next round retries failures. */
  async function repairAll(): Promise<void> {
    const roots = new Map([...shards].map(([id, { tree }]) => [id, tree.root()]))
    const peers = [...new Set(SHARD_IDS.filter(isHeld).flatMap(owners))].filter((peer) => peer !== self)
    const confirmed = new Map<string, number[]>()
    await Promise.allSettled(peers.map(async (peer) => confirmed.set(peer, await repair(peer))))
    for (const [id, root] of roots) {
      const hasMoved = ring.size > 0 && owners(id).every((peer) => confirmed.get(peer)?.includes(id))
      // A changed root means that a late write has arrived, which the owners may lack.
      if (hasMoved && treeOf(id).root() === root) shards.delete(id)
    }
    await announceShards()
  }

  async function keepRepairing(): Promise<void> {
    while (!isDraining) {
      await repairAll()
      await sleep(REPAIR_INTERVAL_MS, undefined, { ref: false })
    }
  }

  repairs.respond('compare', (request) => treeOf(request[0] ?? 0).answer(request.subarray(1)))
  cluster.respond('roots', () => SHARD_IDS.map((id) => (isMine(id) ? treeOf(id).root() : null)))
  cluster.respond('read', (key) => {
    const id = shardOf(key)
    return shards.get(id)?.items.get(key) ?? (isComplete(id) ? 'absent' : null)
  })
  const rejectWrites = cluster.respond('write', (batch) => {
    for (const item of batch) {
      const id = shardOf(item.key)
      const shard = shards.get(id) ?? new Shard()
      shard.merge(item)
      shards.set(id, shard)
    }
    return null
  })
  ring.on('change', () => {
    matches = new Set()
  })
  // These two tasks fail only when the member has stopped.
  ring.on('change', () => announceShards().catch(() => {}))
  await cluster.ready()
  await cluster.updateTags({ ...cluster.self.tags, role: 'store' })
  keepRepairing().catch(() => {})

  return {
    /** Lists the replicas on this member. */
    items,

    async get(key: string): Promise<string | undefined> {
      const answers = await read(key)
      if (answers.every((answer) => answer === 'absent')) return undefined
      // Two empty newcomers are a quorum, so their "not found" needs the answers of all replicas.
      return (newest(answers) ?? newest(await readFrom(holders(shardOf(key)), key)))?.value
    },

    /** A write that rejects may still take effect. */
    async set(key: string, value: string): Promise<void> {
      // The previous writer's clock may be ahead.
      const time = Math.max(Date.now(), (newest(await read(key))?.time ?? 0) + 1)
      const item = { key, value, time, id: randomUUID() }
      await quorum(owners(shardOf(key)).map((peer) => cluster.request(peer, 'write', [item])))
    },

    /** Leaves the ring and hands all keys over. Returns the number of keys that remain. */
    async drain(): Promise<number> {
      isDraining = true
      rejectWrites()
      await cluster.updateTags({ ...cluster.self.tags, role: undefined })
      let deadline = Number.POSITIVE_INFINITY
      let remaining: number | undefined
      while (shards.size > 0 && ring.size > 0 && performance.now() < deadline) {
        await sleep(100)
        await repairAll()
        // Even a long first round is retried, because its receivers may have begun to drain too.
        if (shards.size !== remaining) deadline = performance.now() + DRAIN_RETRY_FOR_MS
        remaining = shards.size
      }
      return items().length
    },
  }
}
