import { BoundedMap } from '../common/bounded.js'
import type { Value } from './wire.js'

/** A value in memory. Times are those of `performance.now()`. */
export interface Entry {
  /** JSON; undefined: it is known that there is no value. */
  readonly text: string | undefined
  readonly freshUntil: number
  /** From `freshUntil` to this time it is given while a new one is loaded. */
  readonly staleUntil: number
  readonly tags: readonly string[]
  /** When it was last given to another member. */
  gaveAt: number
  wasRead: boolean
  bytes: number
}

/** What an entry takes on the heap beside its text and its tags: the entry, its place in the map and in the order of eviction, the headers of its strings. */
const OVERHEAD_BYTES = 264
/** What each tag of an entry takes besides its text: its places in the list of tags and in the index. */
const TAG_BYTES = 60

/** The value of an entry, with the times that it has left at `now`. */
export const asValue = ({ text, freshUntil, staleUntil, tags }: Entry, now: number): Value => ({
  text,
  leftMs: Math.max(0, Math.round(freshUntil - now)),
  staleMs: Math.round(staleUntil - Math.max(now, freshUntil)),
  tags,
})

/** What a value takes in memory, in bytes. */
function bytesOf(key: string, { text, tags }: Value): number {
  const length = text?.length ?? 0
  // V8 takes two bytes for each character of a text that goes beyond Latin-1.
  const isWide = text !== undefined && Buffer.byteLength(text) > length
  let bytes = OVERHEAD_BYTES + 2 * key.length + (isWide ? 2 * length : length)
  for (const tag of tags) bytes += TAG_BYTES + tag.length
  return bytes
}

/** Values up to a number of bytes. The oldest goes first, unless it was read since it was last looked at (second chance). */
export class Store {
  /** `#makeRoom` evicts, as the second chance needs a look at each entry. */
  readonly #entries = new BoundedMap<string, Entry>(Number.POSITIVE_INFINITY)
  readonly #byTag = new Map<string, Set<string>>()
  readonly #bytesMax: number
  /** Bytes of all entries. */
  bytes = 0
  /** Entries that made room for others. */
  evicted = 0
  /** When an entry that is no longer here was last given to another member. */
  gaveAt: number = Number.NEGATIVE_INFINITY

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /** Why a value would not be kept; undefined if it would. A memory of 0 bytes is meant to keep nothing. */
  refusal(key: string, value: Value): string | undefined {
    const [bytes, most] = [bytesOf(key, value), Math.floor(this.#bytesMax / 4)]
    if (bytes <= most || this.#bytesMax === 0) return undefined
    return `it takes ${bytes} bytes, and the maximum is ${most} bytes, a quarter of the memory for owned values; see maxBytes and near`
  }

  get size(): number {
    return this.#entries.size
  }

  /** An entry that may still be given at this time. */
  get(key: string, now: number): Entry | undefined {
    const entry = this.#entries.get(key)
    if (entry === undefined) return undefined
    if (entry.staleUntil <= now) {
      this.delete(key)
      return undefined
    }
    entry.wasRead = true
    return entry
  }

  entries(): IterableIterator<[string, Entry]> {
    return this.#entries[Symbol.iterator]()
  }

  /** Records that a value of this key was sent to another member, even if it is not cached here. */
  markShared(key: string, now: number): void {
    const entry = this.#entries.get(key)
    if (entry === undefined) this.gaveAt = now
    else entry.gaveAt = now
  }

  /** When a value of this key was last given to another member. */
  gaveKeyAt(key: string): number {
    return this.#entries.get(key)?.gaveAt ?? Number.NEGATIVE_INFINITY
  }

  /** Keeps a value; one that takes more than a quarter of the memory is not kept. */
  set(key: string, value: Value, now: number): void {
    const bytes = bytesOf(key, value)
    if (bytes > this.#bytesMax / 4) {
      this.delete(key)
      return
    }
    this.#release(key)
    const { text, leftMs, staleMs, tags } = value
    const freshUntil = now + leftMs
    const entry = {
      text,
      freshUntil,
      staleUntil: freshUntil + staleMs,
      tags,
      gaveAt: Number.NEGATIVE_INFINITY,
      wasRead: false,
      bytes,
    }
    this.#entries.set(key, entry)
    this.bytes += bytes
    for (const tag of tags) {
      const keys = this.#byTag.get(tag)
      if (keys === undefined) this.#byTag.set(tag, new Set([key]))
      else keys.add(key)
    }
    if (this.bytes > this.#bytesMax) this.#makeRoom(key)
  }

  delete(key: string): void {
    this.#release(key)
    this.#entries.delete(key)
  }

  /** Takes an entry that is about to be replaced or deleted out of the byte count and the tag index. */
  #release(key: string): void {
    const entry = this.#entries.get(key)
    if (entry === undefined) return
    this.bytes -= entry.bytes
    if (entry.gaveAt > this.gaveAt) this.gaveAt = entry.gaveAt
    for (const tag of entry.tags) {
      const keys = this.#byTag.get(tag)
      keys?.delete(key)
      if (keys?.size === 0) this.#byTag.delete(tag)
    }
  }

  deleteTag(tag: string): void {
    for (const key of [...(this.#byTag.get(tag) ?? [])]) this.delete(key)
  }

  clear(): void {
    for (const { gaveAt } of this.#entries.values()) if (gaveAt > this.gaveAt) this.gaveAt = gaveAt
    this.#entries.clear()
    this.#byTag.clear()
    this.bytes = 0
  }

  #makeRoom(newest: string): void {
    while (this.bytes > this.#bytesMax) {
      const oldest = this.#entries.oldest()
      if (oldest === undefined) return
      const [key, entry] = oldest
      if (key === newest) this.#entries.set(key, entry)
      else if (entry.wasRead) {
        entry.wasRead = false
        // To the end: the loop comes to it again if this round does not make room enough.
        this.#entries.set(key, entry)
      } else {
        this.delete(key)
        this.evicted++
      }
    }
  }
}
