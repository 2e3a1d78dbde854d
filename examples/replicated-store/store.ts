// A Dynamo-style store. Each key is in the memory of three members, so capacity grows with the cluster.
// Reads and writes wait for two replicas, the last writer wins, and Merkle trees find what a replica lacks.
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Cluster, MerkleTree } from 'hearsay'

/** `id` identifies the write, and orders writes with equal times. */
type Item = { value: string; time: number; id: string }

export interface Schema {
  queries: {
    read: (key: string) => Item | null
    write: (request: { key: string; item: Item }) => null
  }
}

const REPLICAS = 3
const QUORUM = 2
const CONCURRENCY = 32
const REPAIR_INTERVAL_MS = 1_000
const DRAIN_RETRY_FOR_MS = 10_000

const byAge = (a: Item, b: Item) => a.time - b.time || Number(a.id > b.id) - Number(a.id < b.id)

/** Resolves with the first `QUORUM` results. */
function quorum<T>(calls: Promise<T>[]): Promise<T[]> {
  return new Promise((resolve, reject) => {
    const results: T[] = []
    const counted = calls.map(async (call) => results.push(await call) === QUORUM && resolve(results))
    void Promise.allSettled(counted).then(() => reject(new Error(`fewer than ${QUORUM} replicas answered`)))
  })
}

/** Runs a task for each key, `CONCURRENCY` at a time, and stops after a failure. */
async function forEachKey(keys: string[], task: (key: string) => Promise<void>): Promise<void> {
  for (let i = 0; i < keys.length; i += CONCURRENCY)
    await Promise.all(keys.slice(i, i + CONCURRENCY).map(task))
}

export async function startStore(cluster: Cluster<Schema>) {
  const self = cluster.self.name
  const ring = cluster.ring({ filter: { tags: { role: 'store' } } })
  const owners = (key: string) => ring.owners(key, REPLICAS)
  const repairs = cluster.namespace('repair', { codec: 'bytes' })
  const items = new Map<string, Item>()
  /** For each peer, a tree of the keys that both members own. */
  const trees = new Map<string, MerkleTree>()
  /** The keys that this member holds but does not own. */
  const misplaced = new Set<string>()
  let isDraining = false

  function index(key: string, { id }: Item): void {
    const names = owners(key)
    if (!names.includes(self)) return void misplaced.add(key)
    for (const peer of names.filter((name) => name !== self)) {
      const tree = trees.get(peer) ?? new MerkleTree()
      tree.set(key, id)
      trees.set(peer, tree)
    }
  }

  function reindex(): void {
    trees.clear()
    misplaced.clear()
    for (const [key, item] of items) index(key, item)
  }

  const write = (peer: string, key: string, item: Item) => cluster.request(peer, 'write', { key, item })

  async function read(key: string): Promise<Item | undefined> {
    const found = await quorum(owners(key).map((peer) => cluster.request(peer, 'read', key)))
    return found
      .filter((item) => item !== null)
      .sort(byAge)
      .at(-1)
  }

  /** Sends this member's side of each difference. The peer does the same. */
  async function repair([peer, tree]: [string, MerkleTree]): Promise<void> {
    const keys = await tree.diffRemote((question) => repairs.request(peer, 'compare', question))
    await forEachKey(keys, async (key) => {
      const item = items.get(key)
      if (item) await write(peer, key, item)
    })
  }

  /** Drops each misplaced key once all its owners have it. */
  async function handOver(): Promise<void> {
    await forEachKey([...misplaced], async (key) => {
      const item = items.get(key)
      if (!item || ring.size === 0) return
      await Promise.all(owners(key).map((peer) => write(peer, key, item)))
      if (items.get(key) === item && misplaced.delete(key)) items.delete(key)
    })
  }

  async function keepRepairing(): Promise<void> {
    while (!isDraining) {
      // The next round retries what has failed.
      await Promise.allSettled([handOver(), ...Array.from(trees, repair)])
      await sleep(REPAIR_INTERVAL_MS, undefined, { ref: false })
    }
  }

  const responders = [
    repairs.respond('compare', (question, { from }) =>
      (trees.get(from) ?? new MerkleTree()).answer(question),
    ),
    cluster.respond('read', (key) => items.get(key) ?? null),
    cluster.respond('write', ({ key, item }) => {
      const old = items.get(key)
      if (old && byAge(old, item) >= 0) return null
      items.set(key, item)
      index(key, item)
      return null
    }),
  ]
  ring.on('change', reindex)
  await cluster.ready()
  await cluster.updateTags({ role: 'store' })
  void keepRepairing()

  return {
    /** The replicas on this member. */
    items: items as ReadonlyMap<string, Item>,
    get: async (key: string) => (await read(key))?.value,

    /** A write that rejects may still take effect. */
    async set(key: string, value: string): Promise<void> {
      // The previous writer's clock may be ahead.
      const time = Math.max(Date.now(), ((await read(key))?.time ?? 0) + 1)
      const item = { value, time, id: randomUUID() }
      await quorum(owners(key).map((peer) => write(peer, key, item)))
    },

    /** Leaves the ring and hands all keys over. Returns the number of keys that remain. */
    async drain(): Promise<number> {
      isDraining = true
      for (const unregister of responders) unregister()
      await cluster.updateTags({})
      reindex()
      const deadline = performance.now() + DRAIN_RETRY_FOR_MS
      while (misplaced.size > 0 && ring.size > 0 && performance.now() < deadline)
        await handOver().catch(() => sleep(100))
      return items.size
    },
  }
}
