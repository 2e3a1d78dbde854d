import { BoundedMap } from '../common/bounded.js'
import type { Drop, Put, Stamp } from './wire.js'

/** Keys and tags remembered at most. */
const DROPS_MAX = 100_000
/**
 * The longest time until all members have heard of a delete; meanwhile some still hold the old value. So a copy of something that was
 * deleted within this time is not passed on.
 */
const GUARD_MS = 15_000
/** How long it is remembered which deletes this member has heard of. Another one may have heard of them `GUARD_MS` later. */
const HEARD_MS = 2 * GUARD_MS

/** Stands for all values, as `k` and a key stand for one. */
const ALL = 'a'

/** A delete that this member has heard of, and when. */
interface Heard extends Stamp {
  at: number
}

const NONE: readonly Heard[] = []

/** What this member has been told to forget, and when. */
export class DropLog {
  /** `k` and a key, `t` and a tag, or `ALL`, with the time; the latest last. */
  readonly #at = new BoundedMap<string, number>(DROPS_MAX, {
    evicted: (at, what) => {
      this.#heard.delete(what)
      this.#completeFrom = at
    },
  })
  /** For what was deleted in the last `HEARD_MS`, the newest delete of each member that deleted it; the latest last. */
  readonly #heard = new BoundedMap<string, readonly Heard[]>(DROPS_MAX)
  /** Deletes up to this time may be missing here, as there were too many. */
  #completeFrom = Number.NEGATIVE_INFINITY

  /** `by`: which delete it is, if its sender says so. */
  note({ keys, tags, all }: Drop, now: number, by?: Stamp): void {
    // A delete without a stamp is newer than all that another member can name.
    const heard = [{ run: by?.run ?? '', number: by?.number ?? Number.POSITIVE_INFINITY, at: now }] as const
    if (all) this.#note(ALL, heard)
    for (const key of keys) this.#note(`k${key}`, heard)
    for (const tag of tags) this.#note(`t${tag}`, heard)
  }

  /** Forgets which deletes were heard long ago. */
  sweep(now: number): void {
    this.#heard.deleteWhile((heard) => (heard.at(-1)?.at ?? Number.NEGATIVE_INFINITY) <= now - HEARD_MS)
  }

  #note(what: string, heard: readonly [Heard]): void {
    const [{ run, number, at }] = heard
    this.#at.set(what, at)
    const before = this.#heard.get(what)
    if (before === undefined) this.#heard.set(what, heard)
    else {
      // An earlier delete of a member may arrive after a later one.
      const last = before.find((other) => other.run === run)?.number ?? 0
      const others = before.filter((other) => other.run !== run && other.at > at - HEARD_MS)
      this.#heard.set(what, [...others, { run, number: Math.max(last, number), at }])
    }
  }

  #heardOf(key: string, tags: readonly string[]): Heard[] {
    // This runs for each value of a hand-over, where `flatMap` is too slow.
    const heard = [...(this.#heard.get(ALL) ?? NONE), ...(this.#heard.get(`k${key}`) ?? NONE)]
    for (const tag of tags) heard.push(...(this.#heard.get(`t${tag}`) ?? NONE))
    return heard
  }

  /** The recent deletes that a value of this member has come after: all that have reached this member. */
  before(key: string, tags: readonly string[]): Stamp[] {
    return this.#heardOf(key, tags)
      .filter(({ run }) => run !== '')
      .map(({ run, number }) => ({ run, number }))
  }

  /**
   * Whether a value that another member hands over may be from before a recent delete. It is not if that member had heard of this delete, or of
   * a later one by the same member, when it got the value.
   */
  mayBeOld({ key, tags, after = [] }: Put, now: number): boolean {
    if (!this.isRecent(key, tags, now)) return false
    if (this.#completeFrom > now - GUARD_MS) return true
    return this.#heardOf(key, tags).some(
      ({ run, number }) => !after.some((known) => known.run === run && known.number >= number),
    )
  }

  /** Whether the key or one of the tags was deleted so recently that members may still hold the old value. */
  isRecent(key: string, tags: readonly string[], now: number): boolean {
    return this.isAfter(now - GUARD_MS, key, tags)
  }

  /** Whether the key or one of the tags was deleted after this time, as far as is known. */
  isAfter(time: number, key: string, tags: readonly string[]): boolean {
    if (this.#completeFrom > time) return true
    const isAfter = (what: string): boolean => (this.#at.get(what) ?? Number.NEGATIVE_INFINITY) > time
    return isAfter(ALL) || isAfter(`k${key}`) || tags.some((tag) => isAfter(`t${tag}`))
  }

  /** What was deleted after `from`, or in the `GUARD_MS` before it; everything, if that is no longer known. */
  since(from: number): Drop {
    const since = from - GUARD_MS
    const allAt = this.#at.get(ALL) ?? Number.NEGATIVE_INFINITY
    if (allAt > since || this.#completeFrom > since) return { keys: [], tags: [], all: true }
    const drop = { keys: [] as string[], tags: [] as string[], all: false }
    for (const [what, at] of this.#at) {
      if (at > since && what !== ALL) (what[0] === 'k' ? drop.keys : drop.tags).push(what.slice(1))
    }
    return drop
  }
}
