import { BoundedMap } from '../common/bounded.js'
import type { Clock } from './clock.js'
import { asValue, type Entry, type Store } from './store.js'
import { isTooLong, type Put, type Reply } from './wire.js'

/** Bytes of keys and values in one answer, unless it has only one value. */
const PAGE_BYTES = 200_000
/** Lists that are being read at a time; beyond it the one that was read longest ago is forgotten. */
const LISTS_MAX = 64

interface List {
  /** An iterator of a map also finds what is added later, and takes no memory for what it has left. */
  entries: Iterator<[string, Entry]>
  /** What had no room in the answer before. */
  held: [string, Entry] | undefined
}

/** The values that this member owns, a page at a time, for members that list the whole cache. */
export class Lists {
  readonly #clock: Clock
  readonly #own: Store
  readonly #open = new BoundedMap<number, List>(LISTS_MAX)
  #number = 1

  constructor(clock: Clock, own: Store) {
    this.#clock = clock
    this.#own = own
  }

  /** The next page of a list; the first one for number 0. The answer has the number for the next page, 0 if there is none. */
  next(token: number, prefix: string): Reply {
    const list = token === 0 ? { entries: this.#own.entries(), held: undefined } : this.#open.get(token)
    if (list === undefined) return { is: 'again' }
    this.#open.delete(token)
    const now = this.#clock.now()
    const puts: Put[] = []
    let bytes = 0
    for (;;) {
      const { done, value } =
        list.held === undefined ? list.entries.next() : { done: false, value: list.held }
      list.held = undefined
      if (done) return { is: 'list', token: 0, puts }
      const [key, entry] = value
      if (entry.text === undefined || isTooLong(entry.text)) continue
      if (entry.staleUntil <= now || !key.startsWith(prefix)) continue
      bytes += entry.bytes
      if (bytes > PAGE_BYTES && puts.length > 0) {
        list.held = value
        break
      }
      puts.push({ key, ...asValue(entry, now) })
    }
    const next = token === 0 ? this.#number++ : token
    this.#open.set(next, list)
    return { is: 'list', token: next, puts }
  }
}
