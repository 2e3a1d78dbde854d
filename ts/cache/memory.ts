import { DropLog } from './drops.ts'
import { type Fetch, Flight, Flights } from './flights.ts'
import { Store } from './store.ts'
import type { Drop, Put, Stamp, Value } from './wire.ts'

/**
 * The owner's record of a load: this member owns the key, and has permitted one process to load its value.
 */
export class GrantedLoad extends Flight {
  readonly key: string
  readonly token: number
  /** When the loading process last confirmed that the load is still running. */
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

/** The cached and in-flight values of this process. A delete applies to all of them atomically. */
export class Memory {
  /** Values of the keys that this member owns. */
  readonly own: Store
  /** The near cache: copies of values that other members own. */
  readonly copies: Store
  /** Lookups that callers in this process wait for. */
  readonly fetches: Flights<Fetch> = new Flights()
  /** Loads that run in this process. */
  readonly running: Flights<Flight> = new Flights()
  /** Loads of the keys that this member owns, in whichever process they run. */
  readonly loads: Flights<GrantedLoad> = new Flights()
  readonly drops: DropLog
  /**
   * Whether caching is enabled. It stays disabled until all peers know that they must send their deletes
   * here.
   */
  isOpen = false
  /**
   * Until this time, the near cache does not store recently deleted keys. A network partition is healing, and
   * the owner of such a key may not have received the delete yet.
   */
  healsUntil: number = Number.NEGATIVE_INFINITY
  refusedFills = 0

  constructor(bytesMax: number, near: number) {
    const copies = Math.floor(bytesMax * near)
    this.own = new Store(bytesMax - copies)
    this.copies = new Store(copies)
    this.drops = new DropLog(bytesMax)
  }

  /** Starts caching. The results of lookups and loads that are already in progress are not cached. */
  open(): void {
    this.clear()
    this.isOpen = true
  }

  /** Clears the cache, and stops caching until `open` is called. */
  close(): void {
    this.isOpen = false
    this.clear()
  }

  /** Caches the result of a lookup or load (`flight`), unless a delete has invalidated it meanwhile. */
  keep(store: Store, key: string, value: Value, flight: Flight, now: number): void {
    if (!this.isOpen || value.leftMs + value.staleMs <= 0) return
    const mayBeOld =
      store === this.copies && now < this.healsUntil && this.drops.isRecent(key, value.tags, now)
    if (flight.mayCacheResult(value.tags) && !mayBeOld) store.set(key, value, now)
    else this.refusedFills++
  }

  /**
   * Applies a delete: removes the old values, invalidates lookups and loads in progress, and stores the new
   * values `puts`. Returns how many milliseconds ago this member last sent one of the old values to a peer.
   */
  drop(drop: Drop, puts: readonly Put[], now: number, by?: Stamp): number {
    const sharedAt = this.#lastSentToPeerAt(drop, now)
    for (const store of [this.own, this.copies]) removeInvalidated(store, drop)
    for (const flights of [this.fetches, this.running, this.loads]) flights.mark(drop)
    this.drops.record(drop, now, by)
    if (this.isOpen) for (const put of puts) this.own.set(put.key, put, now)
    return now - sharedAt
  }

  /**
   * Applies the second round of a delete, which removes near-cache copies. They may have come from a peer
   * that had not received the delete yet. Values of keys that this member owns stay, because they were loaded
   * after the delete.
   */
  dropCopies(drop: Drop): void {
    removeInvalidated(this.copies, drop)
    this.fetches.mark(drop)
  }

  /**
   * Removes all values, and invalidates all lookups and loads in progress. Used when deletes may have been
   * missed.
   */
  clear(): void {
    for (const store of [this.own, this.copies]) store.clear()
    this.#invalidateFlights()
  }

  /** Acts like `clear`, but keeps the values unused until `endHiding`. */
  hide(): void {
    for (const store of [this.own, this.copies]) store.hide()
    this.#invalidateFlights()
  }

  endHiding(areValid: boolean): void {
    for (const store of [this.own, this.copies]) store.endHiding(areValid)
  }

  #invalidateFlights(): void {
    for (const flights of [this.fetches, this.running, this.loads])
      flights.mark({ keys: [], tags: [], all: true })
  }

  /**
   * When this member last sent one of the deleted values to a peer. Returns `now` if that is unknown, which
   * is the case for deleted prefixes and tags, and for keys that are being loaded.
   */
  #lastSentToPeerAt({ keys, prefixes, tags, all }: Drop, now: number): number {
    if (all || prefixes?.length || tags.length > 0) return now
    let last = Math.max(this.own.sharedAt, this.copies.sharedAt)
    for (const key of keys) {
      if (this.loads.has(key)) return now
      last = Math.max(last, this.own.keySharedAt(key), this.copies.keySharedAt(key))
    }
    return last
  }
}

function removeInvalidated(store: Store, { keys, prefixes, tags, all }: Drop): void {
  if (all) store.clear()
  if (prefixes?.length) store.deletePrefixes(prefixes)
  for (const key of keys) store.delete(key)
  for (const tag of tags) store.deleteTag(tag)
}
