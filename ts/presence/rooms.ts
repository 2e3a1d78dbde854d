import { isDeepStrictEqual } from 'node:util'
import type { Changes, Person } from './types.ts'

/**
 * A person's connections to a room on one server. The person's entries for all servers form a linked list.
 */
export class ServerPresence {
  /**
   * The server's name. Empty in the placeholder that keeps a disconnected person listed for a grace period.
   */
  at: string
  tabs: number
  /**
   * The version of `meta`, from {@link Rooms.stamp}. The highest version wins; 0 means that `meta` is unset.
   */
  stamp: number
  meta: unknown
  next: ServerPresence | undefined = undefined

  constructor(at: string, tabs: number, stamp: number, meta: unknown) {
    this.at = at
    this.tabs = tabs
    this.stamp = stamp
    this.meta = meta
  }
}

/** A person who has no connections left, and stays listed in the room until the time `until`. */
interface PendingLeave {
  until: number
  room: string
  id: string
  entry: ServerPresence
  /** The next person to expire. */
  next: PendingLeave | undefined
}

/** A listener, with the previous state of each person who has changed since its last call. */
interface Watch<M> {
  room: string
  isOpen: boolean
  listener: (changes: Changes<M>) => void
  before: Map<string, PendingChange<M>>
}

/**
 * A person who has changed since the listener's last call. The application may have read an intermediate
 * state and sent it to a client, so it needs a notification even if the change was undone.
 */
interface PendingChange<M> {
  was: Person<M> | undefined
  /** How often the application had read the room when this person last changed. */
  reads: number
  /**
   * A state of this person that the application may have read between two changes, and that differs from
   * `was`.
   */
  read?: { as: Person<M> | undefined }
}

/** A deep copy of a JSON value; several times faster than `structuredClone`. */
function copyJson<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map(copyJson) as T
  const copy = { ...value }
  for (const key in copy) copy[key] = copyJson(copy[key])
  return copy
}

/** Deep-copies a person before the application gets it, because the application may modify `meta`. */
const copyPerson = <M>({ id, meta, tabs }: Person<M>): Person<M> => ({ id, meta: copyJson(meta), tabs })

/** Finds a server's entry in the list that starts at `first`. */
function findServerEntry(first: ServerPresence | undefined, at: string): ServerPresence | undefined {
  let entry = first
  while (entry !== undefined && entry.at !== at) entry = entry.next
  return entry
}

/**
 * Returns the entry with the newest metadata among a person's entries. Ties are broken by server name, so
 * that all servers show the same metadata.
 */
function newestEntry(first: ServerPresence): ServerPresence {
  let best = first
  for (let entry = first.next; entry !== undefined; entry = entry.next) {
    if (entry.stamp > best.stamp || (entry.stamp === best.stamp && entry.at > best.at)) best = entry
  }
  return best
}

function toPerson<M>(id: string, first: ServerPresence): Person<M> {
  let tabs = 0
  for (let entry: ServerPresence | undefined = first; entry !== undefined; entry = entry.next)
    tabs += entry.tabs
  return { id, meta: newestEntry(first).meta as M, tabs }
}

/** The merged presence lists of all servers. It reads no clock: callers pass the time in milliseconds. */
export class Rooms<M> {
  readonly #graceMs: number
  readonly #rooms = new Map<string, Map<string, ServerPresence>>()
  /**
   * The head of the queue of disconnected people, ordered by the end of their grace period. It is a linked
   * list, because iterating a `Set` gets slow after many entries were deleted from its front.
   */
  #firstLeave: PendingLeave | undefined
  #lastLeave: PendingLeave | undefined
  readonly #watches = new Map<string, Set<Watch<M>>>()
  /** How often each watched room has been read. */
  readonly #readCounts = new Map<string, number>()
  /** The room watchers whose listeners have not been told of the latest changes yet. */
  readonly #changedWatches = new Set<Watch<M>>()

  constructor(graceMs: number) {
    this.#graceMs = graceMs
  }

  get hasChanges(): boolean {
    return this.#changedWatches.size > 0
  }

  /** When the next disconnected person is due to be removed from their room; undefined if there is none. */
  get nextAt(): number | undefined {
    return this.#firstLeave?.until
  }

  list(room: string): Person<M>[] {
    this.#markRead(room)
    return Array.from(this.#rooms.get(room) ?? [], ([id, entry]) => copyPerson(toPerson<M>(id, entry)))
  }

  get(room: string, id: string): Person<M> | undefined {
    this.#markRead(room)
    const person = this.#findPerson(room, id)
    return person && copyPerson(person)
  }

  #markRead(room: string): void {
    if (this.#watches.has(room)) this.#readCounts.set(room, (this.#readCounts.get(room) ?? 0) + 1)
  }

  #findPerson(room: string, id: string): Person<M> | undefined {
    const entry = this.#rooms.get(room)?.get(id)
    return entry && toPerson(id, entry)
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
      this.#changedWatches.delete(watch)
      if (!watches.delete(watch) || watches.size > 0) return
      this.#watches.delete(room)
      this.#readCounts.delete(room)
    }
  }

  /**
   * Returns the version number for a change of a person's metadata on the server `at`. The version is the
   * current time in whole seconds, which tolerates small clock skew. It is raised above any version known
   * from another server, so that the last write wins.
   */
  stamp(room: string, id: string, at: string, seconds: number): number {
    const first = this.#rooms.get(room)?.get(id)
    if (first === undefined) return seconds
    const last = newestEntry(first)
    return Math.max(seconds, last.at === at ? last.stamp : last.stamp + 1)
  }

  /**
   * Copies a person's current metadata to a new entry that has none, so that the metadata survives when the
   * person's other connections close. The copy gets an older version, so that a concurrent change on another
   * server wins.
   */
  adopt(entry: ServerPresence, room: string, id: string): void {
    const first = this.#rooms.get(room)?.get(id)
    const { stamp, meta } = first === undefined ? entry : newestEntry(first)
    if (stamp === 0) return
    entry.stamp = stamp - 1
    entry.meta = meta
  }

  /** Returns a person's entry for one server; undefined if they have no connection there. */
  entry(room: string, id: string, at: string): ServerPresence | undefined {
    return findServerEntry(this.#rooms.get(room)?.get(id), at)
  }

  /**
   * Replaces a person's entry for one server, or removes it if `entry.tabs` is 0. When the last entry is
   * removed, the person stays listed for the grace period.
   */
  put(now: number, room: string, id: string, entry: ServerPresence): void {
    const known = this.#rooms.get(room)
    const first = known?.get(id)
    if (entry.tabs === 0 && findServerEntry(first, entry.at) === undefined) return
    this.willChange(room, id)
    const people = known ?? new Map<string, ServerPresence>()
    if (known === undefined) this.#rooms.set(room, people)
    const last = first && newestEntry(first)
    const others = first && unlinkServerEntry(first, entry.at)
    if (entry.tabs > 0) {
      entry.next = others
      people.set(id, entry)
    } else if (others !== undefined) people.set(id, others)
    else {
      const rest = new ServerPresence('', 0, last?.stamp ?? 0, last?.meta)
      people.set(id, rest)
      this.#enqueueLeave({ until: now + this.#graceMs, room, id, entry: rest, next: undefined })
    }
  }

  /** Lists a disconnected person in a room for another `leftMs`, unless the person is already listed. */
  addInGrace(now: number, room: string, id: string, entry: ServerPresence, leftMs: number): void {
    const people = this.#rooms.get(room) ?? new Map<string, ServerPresence>()
    if (people.has(id)) return
    this.willChange(room, id)
    this.#rooms.set(room, people.set(id, entry))
    this.#enqueueLeave({ until: now + Math.min(leftMs, this.#graceMs), room, id, entry, next: undefined })
  }

  /**
   * Yields the people who have disconnected but are still listed, each with the rest of their grace period.
   */
  *inGrace(now: number): Generator<{ room: string; id: string; entry: ServerPresence; leftMs: number }> {
    for (let leave = this.#firstLeave; leave !== undefined; leave = leave.next) {
      const { until, room, id, entry } = leave
      if (until > now && this.#rooms.get(room)?.get(id) === entry)
        yield { room, id, entry, leftMs: until - now }
    }
  }

  /** Inserts a person into the expiry queue, almost always at its tail. */
  #enqueueLeave(leave: PendingLeave): void {
    let before = this.#lastLeave
    if (before !== undefined && before.until > leave.until) {
      before = undefined
      for (let one = this.#firstLeave; one !== undefined && one.until <= leave.until; one = one.next)
        before = one
    }
    leave.next = before === undefined ? this.#firstLeave : before.next
    if (before === undefined) this.#firstLeave = leave
    else before.next = leave
    if (leave.next === undefined) this.#lastLeave = leave
  }

  /** Removes a server's entries, except those for which `stays` returns true. */
  drop(now: number, at: string, stays?: (room: string, id: string, entry: ServerPresence) => boolean): void {
    for (const [room, people] of this.#rooms) {
      for (const [id, first] of people) {
        for (let entry: ServerPresence | undefined = first; entry !== undefined; entry = entry.next) {
          if (entry.at !== at) continue
          if (!stays?.(room, id, entry)) this.put(now, room, id, new ServerPresence(at, 0, 0, undefined))
          break
        }
      }
    }
  }

  /** Removes the people whose grace period has expired. */
  expire(now: number): void {
    while (this.#firstLeave !== undefined && this.#firstLeave.until <= now) {
      const { room, id, entry, next } = this.#firstLeave
      this.#firstLeave = next
      if (next === undefined) this.#lastLeave = undefined
      const people = this.#rooms.get(room)
      // A person who has reconnected has a different entry.
      if (people?.get(id) !== entry) continue
      this.willChange(room, id)
      people.delete(id)
      if (people.size === 0) this.#rooms.delete(room)
    }
  }

  /** Removes and returns the undelivered changes of all watches. */
  takeChanges(): { watch: Watch<M>; changes: Changes<M> }[] {
    const changed = Array.from(this.#changedWatches, (watch) => ({
      watch,
      changes: this.#computeChanges(watch),
    }))
    for (const { watch } of changed) if (watch.before.size === 0) this.#changedWatches.delete(watch)
    return changed.filter(
      ({ changes: { joined, updated, left } }) => joined.length + updated.length + left.length > 0,
    )
  }

  /**
   * Computes who has joined, changed or left since a listener's last call. If the application has read a join
   * or leave that was later undone, the listener gets the change now and its reversal in the next call. This
   * keeps `joined` and `left` alternating for each person.
   */
  #computeChanges(watch: Watch<M>): Changes<M> {
    const { room, before } = watch
    watch.before = new Map()
    const changes = { joined: [] as Person<M>[], updated: [] as Person<M>[], left: [] as string[] }
    for (const [id, { was, read }] of before) {
      let is = this.#findPerson(room, id)
      if (read !== undefined && !was === !is && !was !== !read.as) {
        is = read.as
        watch.before.set(id, { was: is, reads: this.#readCounts.get(room) ?? 0 })
      }
      if (is === undefined) was && changes.left.push(id)
      else if (was === undefined) changes.joined.push(copyPerson(is))
      else if (read !== undefined || !isDeepStrictEqual(was.meta, is.meta))
        changes.updated.push(copyPerson(is))
    }
    return changes
  }

  /**
   * Saves a person's current state, so that the room's listeners can later be told what changed. Call it
   * before each change.
   */
  willChange(room: string, id: string): void {
    for (const watch of this.#watches.get(room) ?? []) {
      const reads = this.#readCounts.get(room) ?? 0
      const before = watch.before.get(id)
      if (before === undefined) watch.before.set(id, { was: this.#findPerson(room, id), reads })
      else if (before.reads !== reads) {
        before.reads = reads
        const [as, { was }] = [this.#findPerson(room, id), before]
        if (!as !== !was) before.read = { as }
        else if (!isDeepStrictEqual(as?.meta, was?.meta)) before.read ??= { as }
      }
      this.#changedWatches.add(watch)
    }
  }
}

/**
 * Removes the entry of the server `at` from a person's linked list, along with any placeholder that has no
 * connections. Returns the new head of the list.
 */
function unlinkServerEntry(first: ServerPresence, at: string): ServerPresence | undefined {
  let head: ServerPresence | undefined = first
  while (head !== undefined && (head.at === at || head.tabs === 0)) head = head.next
  for (let entry = head; entry !== undefined; entry = entry.next) {
    while (entry.next !== undefined && entry.next.at === at) entry.next = entry.next.next
  }
  return head
}
