import { BoundedMap } from '../common/bounded.ts'
import type { Clock } from '../common/clock.ts'
import type { LimitReached } from '../common/reached-limits.ts'
import { type Entry, entryToValue, type Store } from './store.ts'
import { isTooLong, type Put, type Reply } from './wire.ts'

/** Maximum bytes of keys and values in one page. A single larger value gets its own page. */
const PAGE_BYTES_MAX = 200_000
/**
 * Maximum listings that this member serves concurrently. Beyond that, it discards the least recently used
 * cursor.
 */
const CURSORS_MAX = 64

interface Cursor {
  /** A live iterator of the store: it sees later insertions, and needs no snapshot. */
  entries: Iterator<[string, Entry]>
  /** The entry that did not fit in the previous page. */
  overflow: [string, Entry] | undefined
}

/** Serves this member's values page by page, to members that iterate over the whole cache. */
export class Lists {
  readonly #clock: Clock
  readonly #own: Store
  readonly #cursors = new BoundedMap<number, Cursor>(CURSORS_MAX)
  readonly #limitReached: LimitReached
  #nextToken = 1

  constructor(clock: Clock, own: Store, limitReached: LimitReached) {
    this.#limitReached = limitReached
    this.#clock = clock
    this.#own = own
  }

  /**
   * Returns the page at the cursor `token`; 0 starts a listing. The reply has the next cursor, or 0 after the
   * last page.
   */
  next(token: number, prefix: string): Reply {
    const list =
      token === 0 ? { entries: this.#own.entries(), overflow: undefined } : this.#cursors.get(token)
    if (list === undefined) {
      // An eviction alone is harmless, because a caller that stops early leaves its cursor behind.
      if (token < this.#nextToken) this.#limitReached('concurrent listings of a cache', CURSORS_MAX)
      return { is: 'again' }
    }
    this.#cursors.delete(token)
    const now = this.#clock.now()
    const puts: Put[] = []
    let bytes = 0
    for (;;) {
      const { done, value } =
        list.overflow === undefined ? list.entries.next() : { done: false, value: list.overflow }
      list.overflow = undefined
      if (done) return { is: 'list', token: 0, puts }
      const [key, entry] = value
      if (entry.text === undefined || isTooLong(entry.text)) continue
      if (entry.staleUntil <= now || !key.startsWith(prefix)) continue
      bytes += entry.bytes
      if (bytes > PAGE_BYTES_MAX && puts.length > 0) {
        list.overflow = value
        break
      }
      puts.push({ key, ...entryToValue(entry, now) })
    }
    const next = token === 0 ? this.#nextToken++ : token
    this.#cursors.set(next, list)
    return { is: 'list', token: next, puts }
  }
}
