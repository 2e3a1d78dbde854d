import { DropLog } from './drops.js'
import { type Fetch, Flight, Flights } from './flights.js'
import { Store } from './store.js'
import type { Drop, Put, Stamp, Value } from './wire.js'

/** A load for which this member, as the owner of the key, has given a token. */
export class OwnedLoad extends Flight {
  readonly key: string
  readonly token: number
  /** When the loading process last renewed the load. */
  renewedAt: number
  hasEnded = false
  endedAt: number = Number.POSITIVE_INFINITY

  constructor(key: string, token: number, now: number) {
    super()
    this.key = key
    this.token = token
    this.renewedAt = now
  }
}

/** The values that this process holds, and those on their way. A delete reaches all of them in one step. */
export class Memory {
  /** What this member owns. */
  readonly own: Store
  /** Copies of what others own. */
  readonly copies: Store
  /** Values that calls in this process wait for. */
  readonly fetches: Flights<Fetch> = new Flights()
  /** Loads that run in this process. */
  readonly running: Flights<Flight> = new Flights()
  /** Loads, wherever they run, of keys that this member owns. */
  readonly loads: Flights<OwnedLoad> = new Flights()
  readonly drops: DropLog
  /** Whether values are kept: not before all others tell this member of deletes. */
  isOpen = false
  /** Until then a partition heals, and owners may not have heard of deletes that this member knows of. So it keeps no copies of those values. */
  healsUntil: number = Number.NEGATIVE_INFINITY
  refusedFills = 0

  constructor(bytesMax: number, near: number) {
    const copies = Math.floor(bytesMax * near)
    this.own = new Store(bytesMax - copies)
    this.copies = new Store(copies)
    this.drops = new DropLog(bytesMax)
  }

  /** From now on values are kept; not those that are on their way already. */
  open(): void {
    this.clear()
    this.isOpen = true
  }

  /** Forgets everything, and keeps nothing until it is opened again. */
  close(): void {
    this.isOpen = false
    this.clear()
  }

  /** Keeps a value that a flight has brought, unless it was deleted meanwhile. */
  keep(store: Store, key: string, value: Value, flight: Flight, now: number): void {
    if (!this.isOpen || value.leftMs + value.staleMs <= 0) return
    const mayBeOld =
      store === this.copies && now < this.healsUntil && this.drops.isRecent(key, value.tags, now)
    if (flight.keeps(value.tags) && !mayBeOld) store.set(key, value, now)
    else this.refusedFills++
  }

  /**
   * The first round of a delete: forgets the old values and marks all that is on its way. Returns how long ago one of the values was last
   * given to another member, in milliseconds.
   */
  drop(drop: Drop, puts: readonly Put[], now: number, by?: Stamp): number {
    const gaveAt = this.#gaveAt(drop, now)
    for (const store of [this.own, this.copies]) forget(store, drop)
    for (const flights of [this.fetches, this.running, this.loads]) flights.mark(drop)
    this.drops.record(drop, now, by)
    if (this.isOpen) for (const put of puts) this.own.set(put.key, put, now)
    return now - gaveAt
  }

  /**
   * The second round: forgets what was copied from a member that the first round reached later than this one. By now no owner has the old
   * value, and loads that began since then bring a new one.
   */
  dropCopies(drop: Drop): void {
    forget(this.copies, drop)
    this.fetches.mark(drop)
  }

  /** Forgets everything, as deletes may have been missed. */
  clear(): void {
    const everything = { keys: [], tags: [], all: true }
    for (const store of [this.own, this.copies]) store.clear()
    for (const flights of [this.fetches, this.running, this.loads]) flights.mark(everything)
  }

  /** When one of the deleted values was last given to another member. `now` if that is not known, as for tags and for values on their way. */
  #gaveAt({ keys, tags, all }: Drop, now: number): number {
    if (all || tags.length > 0) return now
    let last = Math.max(this.own.gaveAt, this.copies.gaveAt)
    for (const key of keys) {
      if (this.loads.has(key)) return now
      last = Math.max(last, this.own.gaveKeyAt(key), this.copies.gaveKeyAt(key))
    }
    return last
  }
}

function forget(store: Store, { keys, tags, all }: Drop): void {
  if (all) store.clear()
  for (const key of keys) store.delete(key)
  for (const tag of tags) store.deleteTag(tag)
}
