// Keys are hashed into a fixed number of shards, and the roster assigns whole shards to members. A shard keeps
// its Merkle tree when the roster changes.
import { createHash } from 'node:crypto'
import { MerkleTree } from 'hearsay'
import { RowLog } from './row-log.ts'

/** `id` identifies the write, and orders writes with equal times. */
export type Item = { key: string; value: string; time: number; id: string }

/** Never change this number once there is data, because most keys would belong to other shards. */
export const SHARDS = 128
/** Keeps a batch well below the message limit of 1 MiB. */
const BATCH_BYTES = 256 * 1024
/** A file is compacted when it has twice as many items as the shard, plus this many. */
const COMPACTION_SLACK = 100

export const shardOf = (key: string): number =>
  createHash('sha256').update(key).digest().readUInt32BE() % SHARDS

export const byAge = (a: Item, b: Item): number =>
  a.time - b.time || Number(a.id > b.id) - Number(a.id < b.id)

/** One member's replica of a shard: a file, and a copy of its items in memory. */
export class Shard {
  readonly items = new Map<string, Item>()
  readonly tree = new MerkleTree()
  readonly #log: RowLog<Item>
  /** The number of items in the file, including overwritten ones. */
  #logged = 0

  constructor(file: string) {
    this.#log = new RowLog(file)
    this.#apply(this.#log.read())
  }

  /** Stores the items durably, except those for which the shard has a later write. */
  merge(items: Item[]): void {
    const newer = items.filter((item) => this.#isNewer(item))
    if (newer.length === 0) return
    this.#log.append(newer)
    this.#apply(newer)
    if (this.#logged < 2 * this.items.size + COMPACTION_SLACK) return
    this.#log.replace([...this.items.values()])
    this.#logged = this.items.size
  }

  clear(): void {
    this.#log.delete()
    this.#logged = 0
    this.items.clear()
    this.tree.clear()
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

  #isNewer(item: Item): boolean {
    const old = this.items.get(item.key)
    return old === undefined || byAge(old, item) < 0
  }

  #apply(logged: Item[]): void {
    this.#logged += logged.length
    for (const item of logged) {
      if (!this.#isNewer(item)) continue
      this.items.set(item.key, item)
      this.tree.set(item.key, item.id)
    }
  }
}
