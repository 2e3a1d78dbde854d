import { performance } from '../../common/timers.js'
import { LimiterTable, type Window } from './limiter-table.js'

/** Add hits, take one back, only read the count, end the window so that the next hit begins a new one, or begin a window now with `points` hits. */
export type Act = 'add' | 'undo' | 'read' | 'reset' | 'set'
/**
 * What a hit over the limit does to its window: nothing, begin it anew, make it twice as long with each hit, or end it after `blockMs`, until
 * when no further hits count.
 */
export type Over = 'nothing' | 'renew' | 'double' | 'block'

/** The length of a window that does not end. */
export const FOREVER_MS: number = Number.MAX_SAFE_INTEGER

/** What decides which keys a full table evicts. Members of older versions send neither field. */
export interface Ranked {
  /** The limiter that the key belongs to. */
  limiter?: string | undefined
  /** Hits that the limiter allows. Default 1: without a known limit, keys that come again outlast those that came once. */
  limit?: number | undefined
}

/** A request to change or read the count of a key. */
export interface Hit extends Ranked {
  act: Act
  key: string
  windowMs: number
  max: number
  over: Over
  /** Hits at once, for `add` and `set`; negative ones take hits back. Default 1. */
  points?: number
  /** With `over: 'block'`: how long the key is blocked. */
  blockMs?: number
}

/** The hits in the current window, and its remaining milliseconds. */
export interface Count {
  hits: number
  leftMs: number
}

/** A hit as it is sent to the key's owner, with the count that the sender got from an earlier owner or counted locally. */
export interface CountRequest extends Hit {
  known?: Count
  /** How many of the `known` hits the sender has counted alone, so that no owner knows them. */
  alone?: number
  /** Whether a member that is no longer the owner has sent it on, or asks as the new owner: it goes to no further one. */
  isPassedOn?: boolean
}

interface Entry extends Window {
  /** The member whose count this is. */
  by: string
  /** Hits that were counted here while the owner did not answer, and that it has not been told. */
  alone: number
}

/** The counts that one process remembers, by key. */
export class Counts {
  readonly #entries = new LimiterTable<Entry>()

  /** At most this many are remembered. */
  get max(): number {
    return this.#entries.max
  }

  set max(max: number) {
    this.#entries.max = max
  }

  /** Open windows that were evicted. */
  get evicted(): LimiterTable<Window>['evicted'] {
    return this.#entries.evicted
  }

  /** How many entries there are, ended ones included. */
  get size(): number {
    return this.#entries.size
  }

  /** The keys of all entries. */
  keys(): Iterable<string> {
    return this.#entries.keys()
  }

  /** The count of a key, the member whose count it is, and the hits of it that no owner knows; undefined if its window has ended. */
  find(key: string): (Count & Omit<Entry, 'endsAt'>) | undefined {
    const now = performance.now()
    const entry = this.#live(key, now)
    if (entry === undefined) return undefined
    const { hits, endsAt, by, alone, limiter, limit } = entry
    return { hits, leftMs: endsAt - now, by, alone, limiter, limit }
  }

  /** Remembers the count that another member has told. */
  learn(key: string, { hits, leftMs }: Count, by: string, { limiter = '', limit = 1 }: Ranked): void {
    // A read of an unknown key must not evict an open window.
    if (leftMs <= 0) this.#entries.delete(key)
    else this.#entries.set(key, { hits, endsAt: performance.now() + leftMs, by, alone: 0, limiter, limit })
  }

  /** Goes on from a count that another member has given up, or from the one that is remembered here if that is higher. */
  take(key: string, received: Count & Ranked, by: string): void {
    const known = this.find(key)
    this.learn(
      key,
      known !== undefined && known.hits > received.hits ? known : received,
      by,
      known ?? received,
    )
  }

  /** Records that another member owns this key now, unless more hits arrived after `hits` were transferred. */
  markTransferred(key: string, hits: number, by: string): void {
    const entry = this.#entries.get(key)
    if (entry?.hits === hits) entry.by = by
  }

  /** Records that the locally counted hits were sent to the owner, which may count them late. */
  markReported(key: string): void {
    const entry = this.#entries.get(key)
    if (entry) entry.alone = 0
  }

  /** Forgets a key. */
  forget(key: string): void {
    this.#entries.delete(key)
  }

  /** Carries out a hit. The count is that of the member `by` from then on, which may count alone because the owner does not answer. */
  change(request: CountRequest, by: string, isAlone = false): Count {
    const { act, key, windowMs, max, over, known, alone = 0, points = 1, blockMs = 0 } = request
    const now = performance.now()
    const live = this.#live(key, now)
    const { limiter = live?.limiter ?? '', limit = live?.limit ?? 1 } = request
    const entry = {
      hits: live?.hits ?? 0,
      endsAt: live?.endsAt ?? 0,
      by,
      alone: live?.alone ?? 0,
      limiter,
      limit,
    }
    if (known !== undefined) {
      const shared = known.hits - alone
      if (shared > entry.hits || entry.endsAt === 0) {
        entry.hits = shared
        entry.endsAt = now + known.leftMs
      }
      entry.hits += alone
    }
    const { hits } = entry
    if (act === 'set') {
      entry.hits = points
      entry.endsAt = now + windowMs
    } else if (act === 'add' && !(over === 'block' && hits > max)) {
      entry.hits += points
      const excess = entry.hits - max
      const begins = entry.endsAt === 0 || (over === 'renew' && excess > 0)
      if (over === 'block' && excess > 0) entry.endsAt = now + blockMs
      else if (begins) entry.endsAt = now + windowMs
      else if (over === 'double' && excess > 0) {
        entry.endsAt = now + Math.min(windowMs * 2 ** (excess - 1), FOREVER_MS)
      }
    } else if (act === 'undo') entry.hits = Math.max(0, hits - 1)
    else if (act === 'reset') entry.endsAt = 0
    entry.alone = isAlone && act !== 'set' ? entry.alone + entry.hits - hits : 0
    if (entry.endsAt === 0) this.#entries.delete(key)
    else this.#entries.set(key, entry)
    return { hits: entry.hits, leftMs: Math.max(0, entry.endsAt - now) }
  }

  #live(key: string, now: number): Entry | undefined {
    const entry = this.#entries.get(key)
    return entry !== undefined && entry.endsAt > now ? entry : undefined
  }
}
