import { performance } from '../../common/timers.ts'
import { LimiterTable, type RateLimitWindow } from './limiter-table.ts'

/**
 * An operation on a key's count:
 * - `add` adds hits, and `undo` removes one.
 * - `read` changes nothing.
 * - `reset` closes the window, so that the next hit starts a new one.
 * - `set` starts a new window with `points` hits.
 */
export type CounterOp = 'add' | 'undo' | 'read' | 'reset' | 'set'
/**
 * How a hit over the limit changes its window:
 * - `nothing` leaves it unchanged.
 * - `renew` restarts it.
 * - `double` doubles its length with each hit.
 * - `block` makes it expire after `blockMs`. Further hits are not counted until then.
 */
export type OverLimitPolicy = 'nothing' | 'renew' | 'double' | 'block'

/** The length of a window that never expires. */
export const FOREVER_MS: number = Number.MAX_SAFE_INTEGER

/** The fields that decide which rate limit keys are evicted first when the table of counts is full. */
export interface EvictionRank {
  /** The limiter that the key belongs to. */
  limiter?: string | undefined
  /**
   * The number of hits that the limiter allows. Keys over this limit are evicted last. The default is 1, so
   * that keys with repeated hits outlast keys that were seen only once.
   */
  limit?: number | undefined
}

/** A request to change or read the count of a key. */
export interface Hit extends EvictionRank {
  act: CounterOp
  key: string
  windowMs: number
  max: number
  over: OverLimitPolicy
  /** The number of hits for `add` and `set`. A negative number removes hits. Default 1. */
  points?: number
  /** With `over: 'block'`: how long the key is blocked. */
  blockMs?: number
}

/** The hits in the current window, and its remaining milliseconds. */
export interface Count {
  hits: number
  leftMs: number
  /** How often owners have lowered or replaced the count in this window. Default 0. */
  revision?: number | undefined
  /** Whether this is only a cached copy, which its owner may have lowered since. */
  isCopy?: boolean | undefined
  /** Set if the operation found an open window with zero hits, which `hits` cannot tell from no window. */
  wasZero?: boolean | undefined
}

type ComparableCount = Omit<Count, 'leftMs'>

const isOutdatedBy = (count: ComparableCount, other: ComparableCount): boolean =>
  count.isCopy === true && (count.revision ?? 0) < (other.revision ?? 0)

/**
 * Whether `count` replaces another count of the same key. The higher one wins, unless it is a copy from before a
 * refund. An owner's count is never outdated, because the two sides of a partition count revisions separately.
 */
function supersedes(count: ComparableCount, other: ComparableCount): boolean {
  return isOutdatedBy(other, count) || (count.hits > other.hits && !isOutdatedBy(count, other))
}

/**
 * The request that a server sends to a key's owner. `known` is the count that the sender has cached from an
 * earlier owner or has counted locally, so that the current owner can continue from it.
 */
export interface CountRequest extends Hit {
  known?: Count
  /** How many of the `known` hits were counted locally, and never reported to an owner. */
  alone?: number
  /** Set when a former owner has forwarded the request. It then skips the members that are known to be leaving. */
  isPassedOn?: boolean
}

/** Merges `count` with a request's `known`. Like `known`, the result includes the request's unreported hits. */
export function mergeKnown({ known, alone = 0 }: CountRequest, count: Count): Count {
  const offered = { ...count, hits: count.hits + alone }
  return known !== undefined && supersedes(known, offered) ? known : offered
}

interface CountEntry extends RateLimitWindow {
  revision: number
  isCopy: boolean
  /** The member that owned this count when it was last updated. */
  by: string
  /** Hits counted locally while the owner was unresponsive, and not yet reported to it. */
  alone: number
  /** Hits counted locally that are also in unanswered requests to an owner. */
  sent: number
}

/**
 * The hits from which an owner may continue. Unanswered requests can still arrive, and would add their hits
 * again. They may also be lost, so a client that is over its limit keeps all its hits, and thus its block.
 */
function hitsForOwner({ hits, sent, limit }: CountEntry): number {
  return hits > limit ? hits : hits - Math.min(sent, Math.max(0, hits))
}

/** The counts that one process owns or caches, by key. */
export class Counts {
  readonly #entries = new LimiterTable<CountEntry>()

  /** Maximum number of entries. */
  get max(): number {
    return this.#entries.max
  }

  set max(max: number) {
    this.#entries.max = max
  }

  /** Statistics on the counts that were evicted from the full table before their window expired. */
  get evicted(): LimiterTable<RateLimitWindow>['evicted'] {
    return this.#entries.evicted
  }

  /** Number of entries, including expired ones. */
  get size(): number {
    return this.#entries.size
  }

  keys(): Iterable<string> {
    return this.#entries.keys()
  }

  /** Returns a key's count as it is reported to an owner, or undefined if its window has expired. */
  find(key: string): (Count & Omit<CountEntry, 'endsAt' | 'sent'>) | undefined {
    const now = performance.now()
    const entry = this.#unexpiredEntry(key, now)
    if (entry === undefined) return undefined
    const { endsAt, by, alone, limiter, limit, revision, isCopy } = entry
    return { hits: hitsForOwner(entry), leftMs: endsAt - now, by, alone, limiter, limit, revision, isCopy }
  }

  /** Caches the response of the owner `by`. */
  cache(key: string, { hits, leftMs, revision }: Count, by: string, rank: EvictionRank): void {
    this.#store(key, { hits, leftMs, revision, isCopy: true }, by, rank)
  }

  #store(key: string, count: Count, by: string, { limiter = '', limit = 1 }: EvictionRank): void {
    const { hits, leftMs, revision = 0, isCopy = false } = count
    // Do not store an empty or expired count, because that could evict a count that is still in use.
    if (leftMs <= 0) this.#entries.delete(key)
    else
      this.#entries.set(key, {
        hits,
        endsAt: performance.now() + leftMs,
        by,
        alone: 0,
        sent: 0,
        revision,
        isCopy,
        limiter,
        limit,
      })
  }

  /** Merges an owner's response that lacks the hits that were counted locally during its request. */
  mergeLate(key: string, { hits, leftMs }: Count): void {
    const entry = this.#entries.get(key)
    if (entry !== undefined && leftMs > 0 && hits + entry.alone > entry.hits)
      this.#entries.set(key, { ...entry, hits: hits + entry.alone, endsAt: performance.now() + leftMs })
  }

  /** Stores a count that another member has handed over, unless the local count supersedes it. */
  take(key: string, received: Count & EvictionRank, by: string): void {
    const known = this.find(key) ?? received
    const { hits, leftMs } = supersedes(known, received) ? known : received
    const revision = Math.max(known.revision ?? 0, received.revision ?? 0)
    this.#store(key, { hits, leftMs, revision, isCopy: known.isCopy && received.isCopy }, by, known)
  }

  /**
   * Records that a key's count was handed over to the member `by`. Does nothing if the count has changed from
   * `hits` during the handover.
   */
  markTransferred(key: string, hits: number, by: string): void {
    const entry = this.#entries.get(key)
    if (entry !== undefined && hitsForOwner(entry) === hits) Object.assign(entry, { by, isCopy: true })
  }

  /** Records that a request carries a key's count to its next owner, so that further requests carry a copy. */
  markForwarded(key: string): void {
    const entry = this.#entries.get(key)
    if (entry !== undefined) entry.isCopy = true
  }

  /** Records that a request carries `hits` of a key's unreported hits. */
  markSent(key: string, hits: number): void {
    const entry = this.#entries.get(key)
    if (entry === undefined) return
    entry.alone -= hits
    entry.sent += hits
  }

  /** Undoes `markSent` for a request that reached no owner, unless an owner has replaced the count since. */
  markUnsent(key: string, hits: number): void {
    if (this.#entries.get(key)?.sent !== 0) this.markSent(key, -hits)
  }

  /**
   * Returns the count to hand over to an owner, which keeps the higher of this and its own count. Unreported hits
   * would vanish in that comparison, so they stay here for the next request. They are included only if this server
   * is leaving, or if the client is over its limit and must stay blocked.
   */
  handOver(key: string, isLeaving: boolean): Count {
    const now = performance.now()
    const entry = this.#unexpiredEntry(key, now)
    if (entry === undefined) return { hits: 0, leftMs: 0 }
    if (isLeaving || entry.hits > entry.limit) entry.alone = 0
    const { alone, endsAt, revision, isCopy } = entry
    return { hits: hitsForOwner(entry) - alone, leftMs: endsAt - now, revision, isCopy }
  }

  delete(key: string): void {
    this.#entries.delete(key)
  }

  /**
   * Applies an operation to a key's count, and records the member `by` as the count's owner.
   * `isLocalFallback` means that this server is counting only because the key's real owner is unresponsive.
   */
  apply(request: CountRequest, by: string, isLocalFallback = false): Count {
    const { act, key, windowMs, max, over, known, alone = 0, points = 1, blockMs = 0 } = request
    const now = performance.now()
    const live = this.#unexpiredEntry(key, now)
    const { limiter = live?.limiter ?? '', limit = live?.limit ?? 1 } = request
    const entry = {
      hits: live === undefined ? 0 : isLocalFallback ? live.hits : hitsForOwner(live),
      endsAt: live?.endsAt ?? 0,
      by,
      alone: live?.alone ?? 0,
      sent: isLocalFallback && act !== 'set' ? (live?.sent ?? 0) : 0,
      revision: live?.revision ?? 0,
      isCopy: live?.isCopy ?? false,
      limiter,
      limit,
    }
    if (known !== undefined) {
      const reported = known.hits - alone
      if (supersedes({ ...known, hits: reported }, entry) || entry.endsAt === 0) {
        entry.hits = reported
        entry.endsAt = now + known.leftMs
      }
      entry.hits += alone
      entry.revision = Math.max(entry.revision, known.revision ?? 0)
    }
    const { hits } = entry
    const wasZero = hits === 0 && entry.endsAt !== 0
    if (act === 'set') {
      entry.hits = points
      entry.endsAt = now + windowMs
    } else if (act === 'add' && !(over === 'block' && hits > max)) {
      entry.hits += points
      const excess = entry.hits - max
      const startsWindow = entry.endsAt === 0 || (over === 'renew' && excess > 0)
      if (over === 'block' && excess > 0) entry.endsAt = now + blockMs
      else if (startsWindow) entry.endsAt = now + windowMs
      else if (over === 'double' && excess > 0) {
        entry.endsAt = now + Math.min(windowMs * 2 ** (excess - 1), FOREVER_MS)
      }
    } else if (act === 'undo') entry.hits = Math.max(0, hits - 1)
    else if (act === 'reset') entry.endsAt = 0
    entry.alone = isLocalFallback && act !== 'set' ? entry.alone + entry.hits - hits : 0
    if (!isLocalFallback && (entry.hits < hits || alone < 0 || act === 'set')) entry.revision++
    // A block that this server has imposed on its own must reach the owner, whatever the revision.
    entry.isCopy &&= isLocalFallback && act !== 'set' && entry.hits <= limit
    if (entry.endsAt === 0) this.#entries.delete(key)
    else this.#entries.set(key, entry)
    const count = { hits: entry.hits, leftMs: Math.max(0, entry.endsAt - now), revision: entry.revision }
    return wasZero ? { ...count, wasZero } : count
  }

  #unexpiredEntry(key: string, now: number): CountEntry | undefined {
    const entry = this.#entries.get(key)
    return entry !== undefined && entry.endsAt > now ? entry : undefined
  }
}
