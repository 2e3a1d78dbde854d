import { BoundedMap } from '../common/bounded.js'
import type { Drop, Put, Stamp } from './wire.js'

/**
 * The log takes half as much memory as the cache's values, within these bounds. A log that overflows stays
 * correct, but the cache then loses more values when members join, leave or reconnect.
 */
const LOG_BYTES_MIN = 4_000_000
const LOG_BYTES_MAX = 40_000_000
/** Heap bytes of a logged key or tag, excluding its text. */
const DROP_OVERHEAD_BYTES = 350
/**
 * Upper bound on the time that a delete takes to reach all members. A copy of a value that was deleted within
 * this window is not shared.
 */
const GUARD_WINDOW_MS = 15_000
/** How long received deletes are remembered. Another member may receive them `GUARD_WINDOW_MS` later. */
const HISTORY_TTL_MS = 2 * GUARD_WINDOW_MS

/** The log key of `clear`. A cache key is logged with the prefix `k`, and a tag with `t`. */
const ALL = 'a'

/** A received delete and its arrival time. */
interface SeenDrop extends Stamp {
  at: number
}

const NONE: readonly SeenDrop[] = []

/** A log of the invalidations that this member has received. */
export class DropLog {
  /** The time of the latest delete for each log key (see `ALL`), oldest first. */
  readonly #deletedAt = new BoundedMap<string, number>(LOG_BYTES_MAX, {
    weigh: (_, logKey) => DROP_OVERHEAD_BYTES + 2 * logKey.length,
    evicted: (at, logKey) => {
      this.#seen.delete(logKey)
      this.#completeFrom = at
    },
  })
  /**
   * For everything deleted within `HISTORY_TTL_MS`: the newest delete from each member, in order of arrival.
   * `#deletedAt` bounds it.
   */
  readonly #seen = new BoundedMap<string, readonly SeenDrop[]>(Number.POSITIVE_INFINITY)
  /** The log is complete only after this time. Earlier deletes may have been evicted. */
  #completeFrom = Number.NEGATIVE_INFINITY

  /** `cacheBytesMax` is the `maxBytes` of the cache. */
  constructor(cacheBytesMax: number = Number.POSITIVE_INFINITY) {
    this.#deletedAt.max = Math.min(Math.max(cacheBytesMax / 2, LOG_BYTES_MIN), LOG_BYTES_MAX)
  }

  /** Logs a delete. `by` is its stamp, if the sender set one. */
  record({ keys, tags, all }: Drop, now: number, by?: Stamp): void {
    // Treat an unstamped delete as newer than any stamp that another member can present.
    const seen = [{ run: by?.run ?? '', number: by?.number ?? Number.POSITIVE_INFINITY, at: now }] as const
    if (all) this.#recordOne(ALL, seen)
    for (const key of keys) this.#recordOne(`k${key}`, seen)
    for (const tag of tags) this.#recordOne(`t${tag}`, seen)
  }

  /** Removes the stamps of deletes that are older than `HISTORY_TTL_MS`. */
  sweep(now: number): void {
    this.#seen.deleteWhile((seen) => (seen.at(-1)?.at ?? Number.NEGATIVE_INFINITY) <= now - HISTORY_TTL_MS)
  }

  #recordOne(logKey: string, seen: readonly [SeenDrop]): void {
    const [{ run, number, at }] = seen
    this.#deletedAt.set(logKey, at)
    const before = this.#seen.get(logKey)
    if (before === undefined) this.#seen.set(logKey, seen)
    else {
      // A member's deletes can arrive out of order, so keep the highest number.
      const last = before.find((other) => other.run === run)?.number ?? 0
      const others = before.filter((other) => other.run !== run && other.at > at - HISTORY_TTL_MS)
      this.#seen.set(logKey, [...others, { run, number: Math.max(last, number), at }])
    }
  }

  #seenFor(key: string, tags: readonly string[]): SeenDrop[] {
    // This runs for each value of a hand-over, where `flatMap` is too slow.
    const seen = [...(this.#seen.get(ALL) ?? NONE), ...(this.#seen.get(`k${key}`) ?? NONE)]
    for (const tag of tags) seen.push(...(this.#seen.get(`t${tag}`) ?? NONE))
    return seen
  }

  /**
   * The stamps of the recent deletes of a key and its tags. A value that is still cached here is newer than
   * all of them.
   */
  before(key: string, tags: readonly string[]): Stamp[] {
    return this.#seenFor(key, tags)
      .filter(({ run }) => run !== '')
      .map(({ run, number }) => ({ run, number }))
  }

  /**
   * Whether a handed-over value may predate a recent delete. The value is safe if `after` shows that its
   * sender had already received that delete, or a later one from the same member.
   */
  mayBeOld({ key, tags, after = [] }: Put, now: number): boolean {
    if (!this.isRecent(key, tags, now)) return false
    if (this.#completeFrom > now - GUARD_WINDOW_MS) return true
    return this.#seenFor(key, tags).some(
      ({ run, number }) => !after.some((known) => known.run === run && known.number >= number),
    )
  }

  /** Whether the key or one of the tags was deleted so recently that members may still hold the old value. */
  isRecent(key: string, tags: readonly string[], now: number): boolean {
    return this.isAfter(now - GUARD_WINDOW_MS, key, tags)
  }

  /**
   * Whether the key or one of the tags was deleted after `time`. Also true if the log does not reach back
   * that far.
   */
  isAfter(time: number, key: string, tags: readonly string[]): boolean {
    if (this.#completeFrom > time) return true
    const isAfter = (logKey: string): boolean =>
      (this.#deletedAt.get(logKey) ?? Number.NEGATIVE_INFINITY) > time
    return isAfter(ALL) || isAfter(`k${key}`) || tags.some((tag) => isAfter(`t${tag}`))
  }

  /**
   * Returns all that was deleted since `GUARD_WINDOW_MS` before `from`. Returns a full clear if the log does
   * not reach back that far.
   */
  since(from: number): Drop {
    const since = from - GUARD_WINDOW_MS
    const allAt = this.#deletedAt.get(ALL) ?? Number.NEGATIVE_INFINITY
    if (allAt > since || this.#completeFrom > since) return { keys: [], tags: [], all: true }
    const drop = { keys: [] as string[], tags: [] as string[], all: false }
    for (const [logKey, at] of this.#deletedAt) {
      if (at > since && logKey !== ALL) (logKey[0] === 'k' ? drop.keys : drop.tags).push(logKey.slice(1))
    }
    return drop
  }
}
