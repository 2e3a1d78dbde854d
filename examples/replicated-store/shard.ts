// Keys are hashed into a fixed number of shards, and the ring assigns whole shards to members. A shard keeps
// its Merkle tree when the ring changes.
import { createHash } from 'node:crypto'
import { MerkleTree } from 'hearsay'

/** `id` identifies the write, and orders writes with equal times. */
export type Item = { key: string; value: string; time: number; id: string }

/** At most 255, because a tag has one character for each shard. */
export const SHARDS = 128
/** Keeps a batch well below the message limit of 1 MiB. */
const BATCH_BYTES = 256 * 1024

export const shardOf = (key: string): number =>
  createHash('sha256').update(key).digest().readUInt32BE() % SHARDS

export const byAge = (a: Item, b: Item): number =>
  a.time - b.time || Number(a.id > b.id) - Number(a.id < b.id)

/** One member's replica of a shard. */
export class Shard {
  readonly items = new Map<string, Item>()
  readonly tree = new MerkleTree()

  /** Stores the item, unless the shard has a later write of its key. */
  merge(item: Item): void {
    const old = this.items.get(item.key)
    if (old && byAge(old, item) >= 0) return
    this.items.set(item.key, item)
    this.tree.set(item.key, item.id)
  }

  /** Yields the items with these keys, in batches that each fit in a message. */
  *batches(keys: string[]): Generator<Item[]> {
    let batch: Item[] = []
    let bytes = 0
    for (const item of keys.flatMap((key) => this.items.get(key) ?? [])) {
      const size = Buffer.byteLength(JSON.stringify(item))
      if (bytes > 0 && bytes + size > BATCH_BYTES) {
        yield batch
        batch = []
        bytes = 0
      }
      batch.push(item)
      bytes += size
    }
    if (bytes > 0) yield batch
  }
}
