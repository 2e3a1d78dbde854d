import { Prefixes } from './prefixes.ts'
import type { Drop } from './wire.ts'

/**
 * A lookup or load that is in progress. A concurrent delete is recorded here, so that the possibly stale
 * result is not cached.
 */
export class Flight {
  /**
   * Set if the key is deleted meanwhile. Callers that already wait still get the result, but it is not
   * cached.
   */
  isDropped = false
  /**
   * Tags that were deleted since this lookup or load began. The value may turn out to have one of them, so
   * later callers must not share the result.
   */
  #deletedTags: Set<string> | undefined

  /** Whether later callers may share this result, which is true until a delete may have affected it. */
  get isOpen(): boolean {
    return !this.isDropped && this.#deletedTags === undefined
  }

  /** Whether the result may be cached, given its tags. */
  mayCacheResult(tags: readonly string[]): boolean {
    return !this.isDropped && !tags.some((tag) => this.#deletedTags?.has(tag))
  }

  markTags(tags: readonly string[]): void {
    this.#deletedTags ??= new Set()
    for (const tag of tags) this.#deletedTags.add(tag)
  }
}

/**
 * Lookups or loads in progress, by cache key. A key can have several, because a new one starts when a delete
 * has invalidated the earlier ones.
 */
export class Flights<F extends Flight> {
  readonly #byKey = new Map<string, F[]>()

  /** Returns a lookup or load of this key that satisfies `fits`, and whose result a new caller may share. */
  findShareable(key: string, fits: (flight: F) => boolean = () => true): F | undefined {
    return this.#byKey.get(key)?.find((flight) => flight.isOpen && fits(flight))
  }

  /** Returns a lookup or load of this key whose result may still be cached, depending on its tags. */
  findCacheable(key: string): F | undefined {
    return this.#byKey.get(key)?.find((flight) => !flight.isDropped)
  }

  has(key: string): boolean {
    return this.#byKey.has(key)
  }

  get size(): number {
    return this.#byKey.size
  }

  add(key: string, flight: F): void {
    const flights = this.#byKey.get(key)
    if (flights === undefined) this.#byKey.set(key, [flight])
    else flights.push(flight)
  }

  remove(key: string, flight: F): void {
    const left = this.#byKey.get(key)?.filter((other) => other !== flight) ?? []
    if (left.length === 0) this.#byKey.delete(key)
    else this.#byKey.set(key, left)
  }

  /** Records a delete in all lookups and loads that it may affect, so that they cache no outdated result. */
  mark({ keys, prefixes = [], tags, all }: Drop): void {
    for (const key of keys) for (const flight of this.#byKey.get(key) ?? []) flight.isDropped = true
    if (!all && prefixes.length + tags.length === 0) return
    const deleted = new Prefixes(prefixes)
    for (const [key, flights] of this.#byKey) {
      for (const flight of flights) {
        if (all || deleted.covers(key)) flight.isDropped = true
        else if (tags.length > 0) flight.markTags(tags)
      }
    }
  }
}

/** A lookup of a value that callers in this process wait for. */
export class Fetch extends Flight {
  /** The value's JSON, or undefined if there is none. */
  readonly text: Promise<string | undefined>
  /** Whether the value is loaded if no member has it. */
  readonly canLoad: boolean

  constructor(canLoad: boolean, find: (fetch: Fetch) => Promise<string | undefined>) {
    super()
    this.canLoad = canLoad
    this.text = find(this)
  }
}
