import type { RawChange } from '../addon/reader.js'
import type { Stream } from '../common/stream.js'

/** What the keys of namespaces begin with. Keys of the application may begin with U+10FFFF, but not with all of this. */
export const SPACES = '\u{10ffff}\u{10ffff}hearsay/'

/** A change of the local replica, from `state.watch`. `origin` is the name of the member that wrote it, if known. */
export type StateChange<K extends string = string, V = unknown> =
  | { type: 'set'; key: K; value: V; version: string; origin: string | null }
  | { type: 'delete' | 'expire'; key: K; value: undefined; version: string; origin: string | null }

/** One call of `state.watch`. */
export type Watcher = Stream<RawChange, StateChange>

/**
 * The watchers of the state and of all namespaces, by the prefixes of their keys. A change costs one look for each length of prefix and not
 * for each watcher, so that a server can have one for each of its clients.
 */
export class Watchers {
  /** For each prefix its watchers, each with the number of the last change before it began to watch. */
  readonly #byPrefix = new Map<string, Map<Watcher, number>>()
  /** How many of the prefixes have this length. */
  readonly #lengths = new Map<number, number>()

  add(prefix: string, watcher: Watcher, after: number): void {
    let watchers = this.#byPrefix.get(prefix)
    if (watchers === undefined) {
      watchers = new Map()
      this.#byPrefix.set(prefix, watchers)
      this.#lengths.set(prefix.length, (this.#lengths.get(prefix.length) ?? 0) + 1)
    }
    watchers.set(watcher, after)
  }

  /** Returns false if the watcher is not there. */
  delete(prefix: string, watcher: Watcher): boolean {
    const watchers = this.#byPrefix.get(prefix)
    if (!watchers?.delete(watcher)) return false
    if (watchers.size === 0) {
      this.#byPrefix.delete(prefix)
      const others = (this.#lengths.get(prefix.length) ?? 1) - 1
      if (others > 0) this.#lengths.set(prefix.length, others)
      else this.#lengths.delete(prefix.length)
    }
    return true
  }

  /** Gives a change to the watchers of its key. */
  deliver(change: RawChange): void {
    const { key, number } = change
    for (const length of this.#lengths.keys()) {
      const prefix = key.slice(0, length)
      // Who watches keys of the application hears nothing of namespaces.
      if (length > key.length || prefix.startsWith(SPACES) !== key.startsWith(SPACES)) continue
      this.#byPrefix.get(prefix)?.forEach((after, watcher) => {
        if (number > after) watcher.push(change)
      })
    }
  }

  /** Ends all watchers. */
  end(): void {
    const all = [...this.#byPrefix.values()].flatMap((watchers) => [...watchers.keys()])
    for (const watcher of all) watcher.end()
  }
}
