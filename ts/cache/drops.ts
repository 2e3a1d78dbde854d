import { BoundedMap } from '../common/bounded.ts'
import type { Drop, Put, Stamp } from './wire.ts'

/**
 * Bounds on the memory of the invalidation log, which otherwise gets half of the cache's `maxBytes`. If the
 * log overflows, the cache stays correct, but discards more values when members join, leave or reconnect.
 */
const LOG_BYTES_MIN = 4_000_000
const LOG_BYTES_MAX = 40_000_000
/** Heap bytes of a logged key or tag, excluding its text. */
const DROP_OVERHEAD_BYTES = 350
/**
 * Upper bound on the time that a delete takes to reach all members. For this long after a key was deleted, a
 * member does not pass its local copy of the key to peers, because the copy may be outdated.
 */
const DELETE_PROPAGATION_MAX_MS = 15_000
/**
 * How long the sender and sequence number of a delete are remembered. This exceeds
 * `DELETE_PROPAGATION_MAX_MS`, because another member may receive the same delete that much later.
 */
const HISTORY_TTL_MS = 2 * DELETE_PROPAGATION_MAX_MS

/**
 * The key under which a `clear` of the whole cache is logged. A deleted cache key is logged with the prefix
 * `k`, a deleted prefix with `p`, and a deleted tag with `t`.
 */
const CLEAR_LOG_KEY = 'a'

/** A received delete and its arrival time. */
interface ReceivedDelete extends Stamp {
  at: number
}

const NO_DELETES: readonly ReceivedDelete[] = []

/** A log of the invalidations that this member has received. */
export class DropLog {
  /**
   * When each cache key or tag was last deleted, oldest first. `CLEAR_LOG_KEY` describes the keys of this
   * map.
   */
  readonly #deletedAt = new BoundedMap<string, number>(LOG_BYTES_MAX, {
    weigh: (_, logKey) => DROP_OVERHEAD_BYTES + 2 * logKey.length,
    evicted: (at, logKey) => {
      this.#recentDeletes.delete(logKey)
      this.#lastEvictedDeleteAt = at
    },
  })
  /**
   * For each key or tag deleted within `HISTORY_TTL_MS`: the newest delete from each member, in order of
   * arrival. This map needs no limit of its own, because an eviction from `#deletedAt` also removes the entry
   * here.
   */
  readonly #recentDeletes = new BoundedMap<string, readonly ReceivedDelete[]>(Number.POSITIVE_INFINITY)
  /** The lengths of all prefixes that were ever deleted. A prefix has at most 1,024 characters. */
  readonly #prefixLengths = new Set<number>()
  /** The log is complete only after this time. Earlier deletes may have been evicted. */
  #lastEvictedDeleteAt = Number.NEGATIVE_INFINITY

  /** `cacheBytesMax` is the `maxBytes` of the cache. */
  constructor(cacheBytesMax: number = Number.POSITIVE_INFINITY) {
    this.#deletedAt.max = Math.min(Math.max(cacheBytesMax / 2, LOG_BYTES_MIN), LOG_BYTES_MAX)
  }

  /** Logs a delete. `by` has the sender's process id and sequence number, if the sender included them. */
  record({ keys, prefixes = [], tags, all }: Drop, now: number, by?: Stamp): void {
    // A delete without a sequence number counts as infinitely new, so no transferred value can pass as
    // newer.
    const seen = [{ run: by?.run ?? '', number: by?.number ?? Number.POSITIVE_INFINITY, at: now }] as const
    if (all) this.#recordLogKey(CLEAR_LOG_KEY, seen)
    for (const key of keys) this.#recordLogKey(`k${key}`, seen)
    for (const tag of tags) this.#recordLogKey(`t${tag}`, seen)
    for (const prefix of prefixes) {
      this.#prefixLengths.add(prefix.length)
      this.#recordLogKey(`p${prefix}`, seen)
    }
  }

  /** The log keys of the prefixes of `key` that may have been deleted. */
  #prefixLogKeys(key: string): string[] {
    const logKeys: string[] = []
    for (const length of this.#prefixLengths)
      if (length <= key.length) logKeys.push(`p${key.slice(0, length)}`)
    return logKeys
  }

  /** Forgets the senders and sequence numbers of deletes that are older than `HISTORY_TTL_MS`. */
  sweep(now: number): void {
    this.#recentDeletes.deleteWhile(
      (seen) => (seen.at(-1)?.at ?? Number.NEGATIVE_INFINITY) <= now - HISTORY_TTL_MS,
    )
  }

  #recordLogKey(logKey: string, seen: readonly [ReceivedDelete]): void {
    const [{ run, number, at }] = seen
    this.#deletedAt.set(logKey, at)
    const before = this.#recentDeletes.get(logKey)
    if (before === undefined) this.#recentDeletes.set(logKey, seen)
    else {
      // A member's deletes can arrive out of order, so keep the highest number.
      const last = before.find((other) => other.run === run)?.number ?? 0
      const others = before.filter((other) => other.run !== run && other.at > at - HISTORY_TTL_MS)
      this.#recentDeletes.set(logKey, [...others, { run, number: Math.max(last, number), at }])
    }
  }

  #recentDeletesOf(key: string, tags: readonly string[]): ReceivedDelete[] {
    // Avoid `flatMap`, which is too slow: this runs for every value that is transferred to a new owner.
    const seen = [
      ...(this.#recentDeletes.get(CLEAR_LOG_KEY) ?? NO_DELETES),
      ...(this.#recentDeletes.get(`k${key}`) ?? NO_DELETES),
    ]
    for (const tag of tags) seen.push(...(this.#recentDeletes.get(`t${tag}`) ?? NO_DELETES))
    for (const logKey of this.#prefixLogKeys(key))
      seen.push(...(this.#recentDeletes.get(logKey) ?? NO_DELETES))
    return seen
  }

  /**
   * Returns the sender and sequence number of each recent delete of this key or its tags. If this member
   * still caches a value for the key, that value is newer than all those deletes.
   */
  before(key: string, tags: readonly string[]): Stamp[] {
    return this.#recentDeletesOf(key, tags)
      .filter(({ run }) => run !== '')
      .map(({ run, number }) => ({ run, number }))
  }

  /**
   * Whether a value that its former owner has transferred may be older than a recent delete. `after` lists
   * the deletes that the former owner had received. The value is safe if that list has each recent delete, or
   * a later one from the same member.
   */
  mayBeOld({ key, tags, after = [] }: Put, now: number): boolean {
    if (!this.isRecent(key, tags, now)) return false
    if (this.#lastEvictedDeleteAt > now - DELETE_PROPAGATION_MAX_MS) return true
    return this.#recentDeletesOf(key, tags).some(
      ({ run, number }) => !after.some((known) => known.run === run && known.number >= number),
    )
  }

  /** Whether the key or one of the tags was deleted so recently that members may still hold the old value. */
  isRecent(key: string, tags: readonly string[], now: number): boolean {
    return this.isAfter(now - DELETE_PROPAGATION_MAX_MS, key, tags)
  }

  /**
   * Whether the key or one of the tags was deleted after `time`. Also true if the log does not reach back
   * that far.
   */
  isAfter(time: number, key: string, tags: readonly string[]): boolean {
    if (this.#lastEvictedDeleteAt > time) return true
    const isAfter = (logKey: string): boolean =>
      (this.#deletedAt.get(logKey) ?? Number.NEGATIVE_INFINITY) > time
    return (
      isAfter(CLEAR_LOG_KEY) ||
      isAfter(`k${key}`) ||
      tags.some((tag) => isAfter(`t${tag}`)) ||
      this.#prefixLogKeys(key).some(isAfter)
    )
  }

  /**
   * Returns what was deleted after `from`, or up to `DELETE_PROPAGATION_MAX_MS` earlier.
   * If the log does not reach back that far, returns an invalidation of the whole cache.
   */
  since(from: number): Drop {
    const since = from - DELETE_PROPAGATION_MAX_MS
    const allAt = this.#deletedAt.get(CLEAR_LOG_KEY) ?? Number.NEGATIVE_INFINITY
    if (allAt > since || this.#lastEvictedDeleteAt > since) return { keys: [], tags: [], all: true }
    const drop = { keys: [] as string[], prefixes: [] as string[], tags: [] as string[], all: false }
    for (const [logKey, at] of this.#deletedAt) {
      if (at > since && logKey !== CLEAR_LOG_KEY)
        (logKey[0] === 'k' ? drop.keys : logKey[0] === 'p' ? drop.prefixes : drop.tags).push(logKey.slice(1))
    }
    return drop
  }
}
