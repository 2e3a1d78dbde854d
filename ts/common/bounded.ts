/** Options of a {@link BoundedMap}. */
export interface BoundedOptions<K, V> {
  /** The weight that an entry counts towards `max`, such as its bytes. Default 1. */
  weigh?: (value: V, key: K) => number
  /** Called after an entry was evicted to make room. Not called by `delete`, `deleteWhile` or `clear`. */
  evicted?: (value: V, key: K) => void
}

interface ListNode<K, V> {
  readonly key: K
  value: V
  weight: number
  older: ListNode<K, V> | undefined
  newer: ListNode<K, V> | undefined
}

/**
 * A map that evicts its least recently written entries when their total weight exceeds a maximum.
 *
 * A linked list holds the order, so that each eviction takes constant time. The order of a plain `Map` is too
 * slow: V8 leaves a hole for each deleted entry, and a new iterator must skip all holes at the front. Reusing
 * one iterator would leak, because it retains every hash table that the map has outgrown.
 */
export class BoundedMap<K, V> {
  /** The maximum total weight. A change takes effect at the next `set`. */
  max: number
  readonly #options: BoundedOptions<K, V>
  readonly #nodes = new Map<K, ListNode<K, V>>()
  #oldest: ListNode<K, V> | undefined
  #newest: ListNode<K, V> | undefined
  #weight = 0

  constructor(max: number, options: BoundedOptions<K, V> = {}) {
    this.max = max
    this.#options = options
  }

  get size(): number {
    return this.#nodes.size
  }

  /** The total weight of all entries. */
  get weight(): number {
    return this.#weight
  }

  has(key: K): boolean {
    return this.#nodes.has(key)
  }

  /** Returns the value of a key. Unlike in an LRU cache, reading does not postpone the entry's eviction. */
  get(key: K): V | undefined {
    return this.#nodes.get(key)?.value
  }

  /** The entry that would be evicted next. */
  oldest(): [K, V] | undefined {
    return this.#oldest && [this.#oldest.key, this.#oldest.value]
  }

  /**
   * Writes an entry and makes it the newest. An entry that is heavier than `max` evicts all others and then
   * itself.
   */
  set(key: K, value: V): this {
    const weight = this.#options.weigh?.(value, key) ?? 1
    let link = this.#nodes.get(key)
    if (link === undefined) {
      link = { key, value, weight, older: undefined, newer: undefined }
      this.#nodes.set(key, link)
    } else {
      this.#unlink(link)
      link.value = value
      link.weight = weight
    }
    this.#append(link)
    while (this.#weight > this.max && this.#oldest !== undefined) {
      const oldest = this.#oldest
      this.delete(oldest.key)
      this.#options.evicted?.(oldest.value, oldest.key)
    }
    return this
  }

  delete(key: K): boolean {
    const link = this.#nodes.get(key)
    if (link === undefined) return false
    this.#unlink(link)
    return this.#nodes.delete(key)
  }

  /** Deletes the oldest entries, up to the first one for which `isDue` returns false. */
  deleteWhile(isDue: (value: V, key: K) => boolean): void {
    for (let link = this.#oldest; link !== undefined && isDue(link.value, link.key); link = this.#oldest) {
      this.delete(link.key)
    }
  }

  clear(): void {
    this.#nodes.clear()
    this.#oldest = undefined
    this.#newest = undefined
    this.#weight = 0
  }

  /**
   * Iterates over the keys in order of first insertion, as a `Map` does. This is not the order of eviction,
   * because overwriting a key does not move it here.
   */
  keys(): IterableIterator<K> {
    return this.#nodes.keys()
  }

  /** Iterates over the values, in the order in which their keys were first inserted. */
  *values(): IterableIterator<V> {
    for (const { value } of this.#nodes.values()) yield value
  }

  /** Iterates over the entries, in the order in which their keys were first inserted. */
  *[Symbol.iterator](): IterableIterator<[K, V]> {
    for (const { key, value } of this.#nodes.values()) yield [key, value]
  }

  #append(link: ListNode<K, V>): void {
    link.older = this.#newest
    link.newer = undefined
    if (this.#newest === undefined) this.#oldest = link
    else this.#newest.newer = link
    this.#newest = link
    this.#weight += link.weight
  }

  #unlink({ older, newer, weight }: ListNode<K, V>): void {
    if (older === undefined) this.#oldest = newer
    else older.newer = newer
    if (newer === undefined) this.#newest = older
    else newer.older = older
    this.#weight -= weight
  }
}
