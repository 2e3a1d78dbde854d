import { BoundedMap } from '../common/bounded.ts'
import { Prefixes } from './prefixes.ts'
import type { Value } from './wire.ts'

/** A cached value. Times are by `performance.now()`. */
export interface Entry {
  /** The value's JSON, or undefined for a negative entry, which records that there is no value. */
  readonly text: string | undefined
  readonly freshUntil: number
  /** Between `freshUntil` and this time, the stale value is served while it reloads. */
  readonly staleUntil: number
  readonly tags: readonly string[]
  /**
   * When the value was last sent to another member. A delete uses it to tell whether copies may be in
   * transit.
   */
  sharedAt: number
  wasRead: boolean
  /** A hidden entry is not served, but deletes and evictions apply to it. */
  isHidden: boolean
  bytes: number
}

/**
 * Heap bytes of an entry, excluding its text and tags: the object, its slots in the map and the eviction
 * order, and the string headers.
 */
const ENTRY_OVERHEAD_BYTES = 272
/** Heap bytes of each tag of an entry, excluding its text: its slots in the entry's list and in the index. */
const TAG_OVERHEAD_BYTES = 60

/** Converts an entry to a value, with the durations that remain at `now`. */
export const entryToValue = ({ text, freshUntil, staleUntil, tags }: Entry, now: number): Value => ({
  text,
  leftMs: Math.max(0, Math.round(freshUntil - now)),
  staleMs: Math.round(staleUntil - Math.max(now, freshUntil)),
  tags,
})

/** Estimates the heap bytes of a value. */
function estimateHeapBytes(key: string, { text, tags }: Value): number {
  const length = text?.length ?? 0
  // V8 uses two bytes per character for strings that go beyond Latin-1.
  const isWide = text !== undefined && Buffer.byteLength(text) > length
  let bytes = ENTRY_OVERHEAD_BYTES + 2 * key.length + (isWide ? 2 * length : length)
  for (const tag of tags) bytes += TAG_OVERHEAD_BYTES + tag.length
  return bytes
}

/**
 * A size-bounded map of values with second-chance eviction. The oldest entry is evicted first, but an entry
 * that was read since the last eviction attempt moves to the back instead.
 */
export class Store {
  /**
   * The entries in eviction order. The map has no limit of its own, because `#evictToFit` must inspect each
   * entry before removing it.
   */
  readonly #entries = new BoundedMap<string, Entry>(Number.POSITIVE_INFINITY)
  readonly #keysByTag = new Map<string, Set<string>>()
  readonly #bytesMax: number
  /** Bytes of all entries. */
  bytes = 0
  /** Number of entries evicted so far. */
  evicted = 0
  /**
   * Like `Entry.sharedAt`, for all values that have no entry here: when one was last sent to another member.
   */
  sharedAt: number = Number.NEGATIVE_INFINITY

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /**
   * Explains why a value is too large to cache, or returns undefined if it fits. Also returns undefined if
   * the capacity is 0, because the user has then disabled the store on purpose.
   */
  explainIfTooLarge(key: string, value: Value): string | undefined {
    const [bytes, most] = [estimateHeapBytes(key, value), Math.floor(this.#bytesMax / 4)]
    if (bytes <= most || this.#bytesMax === 0) return undefined
    return `it takes ${bytes} bytes, and the maximum is ${most} bytes, a quarter of the memory for owned values; see maxBytes and near`
  }

  get size(): number {
    return this.#entries.size
  }

  /** Returns the entry of a key, fresh or stale, unless it has expired. */
  get(key: string, now: number): Entry | undefined {
    const entry = this.#entries.get(key)
    if (entry === undefined || entry.isHidden) return undefined
    if (entry.staleUntil <= now) {
      this.delete(key)
      return undefined
    }
    entry.wasRead = true
    return entry
  }

  *entries(): IterableIterator<[string, Entry]> {
    for (const pair of this.#entries) if (!pair[1].isHidden) yield pair
  }

  hide(): void {
    for (const entry of this.#entries.values()) entry.isHidden = true
  }

  /** Serves the hidden entries again if they are valid, and otherwise deletes them. */
  endHiding(areValid: boolean): void {
    for (const [key, entry] of [...this.#entries]) {
      if (areValid) entry.isHidden = false
      else if (entry.isHidden) this.delete(key)
    }
  }

  /** Records that a value of this key was sent to another member, even if it is not cached here. */
  markShared(key: string, now: number): void {
    const entry = this.#entries.get(key)
    if (entry === undefined) this.sharedAt = now
    else entry.sharedAt = now
  }

  /** When this key's value was last sent to another member. */
  keySharedAt(key: string): number {
    return this.#entries.get(key)?.sharedAt ?? Number.NEGATIVE_INFINITY
  }

  /** Stores a value, unless it needs more than a quarter of the capacity. */
  set(key: string, value: Value, now: number): void {
    const bytes = estimateHeapBytes(key, value)
    if (bytes > this.#bytesMax / 4) {
      this.delete(key)
      return
    }
    this.#removeFromAccounting(key)
    const { text, leftMs, staleMs, tags } = value
    const freshUntil = now + leftMs
    const entry = {
      text,
      freshUntil,
      staleUntil: freshUntil + staleMs,
      tags,
      sharedAt: Number.NEGATIVE_INFINITY,
      wasRead: false,
      isHidden: false,
      bytes,
    }
    this.#entries.set(key, entry)
    this.bytes += bytes
    for (const tag of tags) {
      const keys = this.#keysByTag.get(tag)
      if (keys === undefined) this.#keysByTag.set(tag, new Set([key]))
      else keys.add(key)
    }
    if (this.bytes > this.#bytesMax) this.#evictToFit(key)
  }

  delete(key: string): void {
    this.#removeFromAccounting(key)
    this.#entries.delete(key)
  }

  /** Takes an entry that is about to be replaced or deleted out of the byte count and the tag index. */
  #removeFromAccounting(key: string): void {
    const entry = this.#entries.get(key)
    if (entry === undefined) return
    this.bytes -= entry.bytes
    if (entry.sharedAt > this.sharedAt) this.sharedAt = entry.sharedAt
    for (const tag of entry.tags) {
      const keys = this.#keysByTag.get(tag)
      keys?.delete(key)
      if (keys?.size === 0) this.#keysByTag.delete(tag)
    }
  }

  deleteTag(tag: string): void {
    for (const key of [...(this.#keysByTag.get(tag) ?? [])]) this.delete(key)
  }

  /** Scans all keys, because an index by prefix would cost memory and time on every write. */
  deletePrefixes(prefixes: readonly string[]): void {
    const deleted = new Prefixes(prefixes)
    const keys: string[] = []
    for (const [key] of this.#entries) if (deleted.covers(key)) keys.push(key)
    for (const key of keys) this.delete(key)
  }

  clear(): void {
    for (const { sharedAt } of this.#entries.values()) if (sharedAt > this.sharedAt) this.sharedAt = sharedAt
    this.#entries.clear()
    this.#keysByTag.clear()
    this.bytes = 0
  }

  #evictToFit(newest: string): void {
    while (this.bytes > this.#bytesMax) {
      const oldest = this.#entries.oldest()
      if (oldest === undefined) return
      const [key, entry] = oldest
      if (key === newest) this.#entries.set(key, entry)
      else if (entry.wasRead) {
        entry.wasRead = false
        // Give a recently read entry a second chance: move it to the back of the eviction order.
        this.#entries.set(key, entry)
      } else {
        this.delete(key)
        this.evicted++
      }
    }
  }
}
