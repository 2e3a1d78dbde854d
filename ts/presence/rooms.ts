import { isDeepStrictEqual } from 'node:util'
import type { Changes, Person } from './types.js'

/** The tabs of a person at one server; those at others follow in `next`. */
export class Seat {
  /** The name of the server; empty while the person has no tabs and may still come back. */
  at: string
  tabs: number
  /** When `meta` was given, see {@link Rooms.stamp}; 0: never. */
  stamp: number
  meta: unknown
  next: Seat | undefined = undefined

  constructor(at: string, tabs: number, stamp: number, meta: unknown) {
    this.at = at
    this.tabs = tabs
    this.stamp = stamp
    this.meta = meta
  }
}

/** A person without tabs, who goes at this time. */
interface Going {
  until: number
  room: string
  id: string
  seat: Seat
  /** Who goes after this one. */
  next: Going | undefined
}

/** A listener, and how people were shown to it before they changed. */
interface Watch<M> {
  room: string
  isOpen: boolean
  listener: (changes: Changes<M>) => void
  before: Map<string, Before<M>>
}

/**
 * A person who has changed since the listener was called last. The application may have read a state in between and sent it to a client,
 * which needs a correction even if the person is as before again.
 */
interface Before<M> {
  was: Person<M> | undefined
  /** The count of reads of the room at the person's last change. */
  reads: number
  /** A state that was read and differs from `was`. */
  read?: { as: Person<M> | undefined }
}

/** A deep copy of a JSON value; several times faster than `structuredClone`. */
function copyOf<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map(copyOf) as T
  const copy = { ...value }
  for (const key in copy) copy[key] = copyOf(copy[key])
  return copy
}

/** A person for the application, which may modify `meta`. */
const exported = <M>({ id, meta, tabs }: Person<M>): Person<M> => ({ id, meta: copyOf(meta), tabs })

/** The seat of a server among those from `first` on. */
function seatAt(first: Seat | undefined, at: string): Seat | undefined {
  let seat = first
  while (seat !== undefined && seat.at !== at) seat = seat.next
  return seat
}

/** The seat whose `meta` is shown: the newest, and of two equally new ones the same on every server. */
function shown(first: Seat): Seat {
  let best = first
  for (let seat = first.next; seat !== undefined; seat = seat.next) {
    if (seat.stamp > best.stamp || (seat.stamp === best.stamp && seat.at > best.at)) best = seat
  }
  return best
}

function toPerson<M>(id: string, first: Seat): Person<M> {
  let tabs = 0
  for (let seat: Seat | undefined = first; seat !== undefined; seat = seat.next) tabs += seat.tabs
  return { id, meta: shown(first).meta as M, tabs }
}

/** Who is in which room, as all servers together say. Knows no time of its own: the caller gives it, in milliseconds. */
export class Rooms<M> {
  readonly #graceMs: number
  readonly #rooms = new Map<string, Map<string, Seat>>()
  /** Who goes first and last: all wait for the same time. A `Set` would walk over all that were deleted from its front. */
  #first: Going | undefined
  #last: Going | undefined
  readonly #watches = new Map<string, Set<Watch<M>>>()
  /** How often each watched room has been read. */
  readonly #reads = new Map<string, number>()
  /** Those that have something to tell. */
  readonly #changed = new Set<Watch<M>>()

  constructor(graceMs: number) {
    this.#graceMs = graceMs
  }

  get hasChanges(): boolean {
    return this.#changed.size > 0
  }

  /** When the next person without tabs goes; undefined: there is none. */
  get nextAt(): number | undefined {
    return this.#first?.until
  }

  list(room: string): Person<M>[] {
    this.#markRead(room)
    return Array.from(this.#rooms.get(room) ?? [], ([id, seat]) => exported(toPerson<M>(id, seat)))
  }

  get(room: string, id: string): Person<M> | undefined {
    this.#markRead(room)
    const person = this.#get(room, id)
    return person && exported(person)
  }

  #markRead(room: string): void {
    if (this.#watches.has(room)) this.#reads.set(room, (this.#reads.get(room) ?? 0) + 1)
  }

  #get(room: string, id: string): Person<M> | undefined {
    const seat = this.#rooms.get(room)?.get(id)
    return seat && toPerson(id, seat)
  }

  count(room: string): number {
    return this.#rooms.get(room)?.size ?? 0
  }

  watch(room: string, listener: (changes: Changes<M>) => void): () => void {
    const watches = this.#watches.get(room) ?? new Set()
    const watch: Watch<M> = { room, isOpen: true, listener, before: new Map() }
    this.#watches.set(room, watches.add(watch))
    return () => {
      watch.isOpen = false
      this.#changed.delete(watch)
      if (!watches.delete(watch) || watches.size > 0) return
      this.#watches.delete(room)
      this.#reads.delete(room)
    }
  }

  /**
   * The stamp of what a server says of a person now: seconds, so that servers whose clocks differ a little agree, and after all that it knows
   * of, so that what was given last is shown everywhere.
   */
  stamp(room: string, id: string, at: string, seconds: number): number {
    const first = this.#rooms.get(room)?.get(id)
    if (first === undefined) return seconds
    const last = shown(first)
    return Math.max(seconds, last.at === at ? last.stamp : last.stamp + 1)
  }

  /**
   * Lets a new seat without `meta` show what the person shows, so that it stays when the other tabs close. Its stamp is older, so that a change
   * at another server that is made at this moment wins.
   */
  adopt(seat: Seat, room: string, id: string): void {
    const first = this.#rooms.get(room)?.get(id)
    const { stamp, meta } = first === undefined ? seat : shown(first)
    if (stamp === 0) return
    seat.stamp = stamp - 1
    seat.meta = meta
  }

  /** The tabs of a person at a server; undefined: there are none. */
  seat(room: string, id: string, at: string): Seat | undefined {
    return seatAt(this.#rooms.get(room)?.get(id), at)
  }

  /** Takes a person's tabs at a server in place of what was known of them. Without tabs it only removes those. */
  put(now: number, room: string, id: string, seat: Seat): void {
    const known = this.#rooms.get(room)
    const first = known?.get(id)
    if (seat.tabs === 0 && seatAt(first, seat.at) === undefined) return
    this.willChange(room, id)
    const people = known ?? new Map<string, Seat>()
    if (known === undefined) this.#rooms.set(room, people)
    const last = first && shown(first)
    const others = first && without(first, seat.at)
    if (seat.tabs > 0) {
      seat.next = others
      people.set(id, seat)
    } else if (others !== undefined) people.set(id, others)
    else {
      const rest = new Seat('', 0, last?.stamp ?? 0, last?.meta)
      people.set(id, rest)
      this.#letGo({ until: now + this.#graceMs, room, id, seat: rest, next: undefined })
    }
  }

  /** Takes over a person without tabs, who may still come back for `leftMs`, unless the person is known. */
  await(now: number, room: string, id: string, seat: Seat, leftMs: number): void {
    const people = this.#rooms.get(room) ?? new Map<string, Seat>()
    if (people.has(id)) return
    this.willChange(room, id)
    this.#rooms.set(room, people.set(id, seat))
    this.#letGo({ until: now + Math.min(leftMs, this.#graceMs), room, id, seat, next: undefined })
  }

  /** Those without tabs who may still come back, and for how long. */
  *awaited(now: number): Generator<{ room: string; id: string; seat: Seat; leftMs: number }> {
    for (let going = this.#first; going !== undefined; going = going.next) {
      const { until, room, id, seat } = going
      if (until > now && this.#rooms.get(room)?.get(id) === seat)
        yield { room, id, seat, leftMs: until - now }
    }
  }

  /** Puts a person into the order in which they go: nearly always at the end. */
  #letGo(going: Going): void {
    let before = this.#last
    if (before !== undefined && before.until > going.until) {
      before = undefined
      for (let one = this.#first; one !== undefined && one.until <= going.until; one = one.next) before = one
    }
    going.next = before === undefined ? this.#first : before.next
    if (before === undefined) this.#first = going
    else before.next = going
    if (going.next === undefined) this.#last = going
  }

  /** Removes all tabs at a server but those that `stays` names, if it is given. */
  drop(now: number, at: string, stays?: (room: string, id: string, seat: Seat) => boolean): void {
    for (const [room, people] of this.#rooms) {
      for (const [id, first] of people) {
        for (let seat: Seat | undefined = first; seat !== undefined; seat = seat.next) {
          if (seat.at !== at) continue
          if (!stays?.(room, id, seat)) this.put(now, room, id, new Seat(at, 0, 0, undefined))
          break
        }
      }
    }
  }

  /** Lets people go whose time is over. */
  expire(now: number): void {
    while (this.#first !== undefined && this.#first.until <= now) {
      const { room, id, seat, next } = this.#first
      this.#first = next
      if (next === undefined) this.#last = undefined
      const people = this.#rooms.get(room)
      // Whoever came back has another seat.
      if (people?.get(id) !== seat) continue
      this.willChange(room, id)
      people.delete(id)
      if (people.size === 0) this.#rooms.delete(room)
    }
  }

  /** What the listeners have not heard yet. */
  takeChanges(): { watch: Watch<M>; changes: Changes<M> }[] {
    const changed = Array.from(this.#changed, (watch) => ({ watch, changes: this.#compare(watch) }))
    for (const { watch } of changed) if (watch.before.size === 0) this.#changed.delete(watch)
    return changed.filter(
      ({ changes: { joined, updated, left } }) => joined.length + updated.length + left.length > 0,
    )
  }

  /** Takes the changes of a watch. `joined` and `left` of a person always alternate, so one that was read in between takes two calls. */
  #compare(watch: Watch<M>): Changes<M> {
    const { room, before } = watch
    watch.before = new Map()
    const changes = { joined: [] as Person<M>[], updated: [] as Person<M>[], left: [] as string[] }
    for (const [id, { was, read }] of before) {
      let is = this.#get(room, id)
      if (read !== undefined && !was === !is && !was !== !read.as) {
        is = read.as
        watch.before.set(id, { was: is, reads: this.#reads.get(room) ?? 0 })
      }
      if (is === undefined) was && changes.left.push(id)
      else if (was === undefined) changes.joined.push(exported(is))
      else if (read !== undefined || !isDeepStrictEqual(was.meta, is.meta)) changes.updated.push(exported(is))
    }
    return changes
  }

  /** Remembers for the listeners how a person is shown before a change. */
  willChange(room: string, id: string): void {
    for (const watch of this.#watches.get(room) ?? []) {
      const reads = this.#reads.get(room) ?? 0
      const before = watch.before.get(id)
      if (before === undefined) watch.before.set(id, { was: this.#get(room, id), reads })
      else if (before.reads !== reads) {
        before.reads = reads
        const [as, { was }] = [this.#get(room, id), before]
        if (!as !== !was) before.read = { as }
        else if (!isDeepStrictEqual(as?.meta, was?.meta)) before.read ??= { as }
      }
      this.#changed.add(watch)
    }
  }
}

/** The seats from `first` on but for that of one server, and the one that an absent person leaves. */
function without(first: Seat, at: string): Seat | undefined {
  let head: Seat | undefined = first
  while (head !== undefined && (head.at === at || head.tabs === 0)) head = head.next
  for (let seat = head; seat !== undefined; seat = seat.next) {
    while (seat.next !== undefined && seat.next.at === at) seat.next = seat.next.next
  }
  return head
}
