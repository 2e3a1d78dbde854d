import type { RawChange } from '../addon/reader.ts'
import type { Stream } from '../common/stream.ts'
import { decodeOnce } from './decoded.ts'

/**
 * Prefix of all keys in namespaces. Application keys may start with U+10FFFF, but not with this whole prefix.
 */
export const SPACES = '\u{10ffff}\u{10ffff}hearsay/'

/**
 * A change of the local replica, from `state.watch`. `origin` is the name of the member that wrote it, if
 * known.
 */
export type StateChange<K extends string = string, V = unknown> =
  | { type: 'set'; key: K; value: V; version: string; origin: string | null }
  | { type: 'delete' | 'expire'; key: K; value: undefined; version: string; origin: string | null }

/** The queue of changes behind one `state.watch` iterator. */
export type Watcher = Stream<RawChange, StateChange>

/**
 * The watchers of the state and of all namespaces, indexed by key prefix. A change costs one lookup per
 * distinct prefix length, not per watcher, so a server can afford a watcher for each client.
 */
export class Watchers {
  /**
   * The watchers of each key prefix. Each maps to the sequence number of the last change before it started,
   * and receives only later changes.
   */
  readonly #byPrefix = new Map<string, Map<Watcher, number>>()
  /** The number of watched prefixes of each length. */
  readonly #prefixCountByLength = new Map<number, number>()

  add(prefix: string, watcher: Watcher, after: number): void {
    let watchers = this.#byPrefix.get(prefix)
    if (watchers === undefined) {
      watchers = new Map()
      this.#byPrefix.set(prefix, watchers)
      this.#prefixCountByLength.set(prefix.length, (this.#prefixCountByLength.get(prefix.length) ?? 0) + 1)
    }
    watchers.set(watcher, after)
  }

  /** Removes a watcher, and returns whether it was registered. */
  delete(prefix: string, watcher: Watcher): boolean {
    const watchers = this.#byPrefix.get(prefix)
    if (!watchers?.delete(watcher)) return false
    if (watchers.size === 0) {
      this.#byPrefix.delete(prefix)
      const others = (this.#prefixCountByLength.get(prefix.length) ?? 1) - 1
      if (others > 0) this.#prefixCountByLength.set(prefix.length, others)
      else this.#prefixCountByLength.delete(prefix.length)
    }
    return true
  }

  /** Delivers a change to all watchers whose prefix matches its key. */
  deliver(change: RawChange): void {
    const { key, number } = change
    let groups = 0
    for (const length of this.#prefixCountByLength.keys()) {
      const prefix = key.slice(0, length)
      // Watchers of application keys must not see keys of namespaces.
      if (length > key.length || prefix.startsWith(SPACES) !== key.startsWith(SPACES)) continue
      const watchers = this.#byPrefix.get(prefix)
      if (watchers === undefined) continue
      if (groups++ > 0 || watchers.size > 1) decodeOnce(change)
      watchers.forEach((after, watcher) => {
        if (number > after) watcher.push(change)
      })
    }
  }

  /** Finishes all watchers' iterators. */
  end(): void {
    const all = [...this.#byPrefix.values()].flatMap((watchers) => [...watchers.keys()])
    for (const watcher of all) watcher.end()
  }
}
