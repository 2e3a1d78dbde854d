import type { Drop } from './wire.js'

/** A fetch or load in progress. A delete marks it, so that its possibly stale result is not cached. */
export class Flight {
  /** Set when the key is deleted. Callers that already wait still get the result, but it is not cached. */
  isDropped = false
  /**
   * Tags deleted since the flight began. The value's own tags are not known yet, so later calls must not join
   * this flight.
   */
  #deletedTags: Set<string> | undefined

  /** Whether later calls may join this flight. */
  get isOpen(): boolean {
    return !this.isDropped && this.#deletedTags === undefined
  }

  /** Whether the result may be cached, given its tags. */
  keeps(tags: readonly string[]): boolean {
    return !this.isDropped && !tags.some((tag) => this.#deletedTags?.has(tag))
  }

  markTags(tags: readonly string[]): void {
    this.#deletedTags ??= new Set()
    for (const tag of tags) this.#deletedTags.add(tag)
  }
}

/** The flights of one kind, by key. A key has several if a delete has marked the earlier ones. */
export class Flights<F extends Flight> {
  readonly #byKey = new Map<string, F[]>()

  /** Returns a flight that a new call may join and that satisfies `fits`. */
  open(key: string, fits: (flight: F) => boolean = () => true): F | undefined {
    return this.#byKey.get(key)?.find((flight) => flight.isOpen && fits(flight))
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

  mark({ keys, tags, all }: Drop): void {
    for (const key of keys) for (const flight of this.#byKey.get(key) ?? []) flight.isDropped = true
    if (!all && tags.length === 0) return
    for (const flights of this.#byKey.values()) {
      for (const flight of flights) {
        if (all) flight.isDropped = true
        else flight.markTags(tags)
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
