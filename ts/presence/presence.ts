// Each server broadcasts changes of its own connections, and every member combines these reports. A member
// downloads the full lists of the other servers when it joins, returns from a partition or has missed
// broadcasts.
//
// The default grace period must outlast a server restart. Socket.IO clients try to reconnect after about 1 s,
// which can fail, and again 2 s later.

import { untilReady } from '../any-cluster.ts'
import { Backoff } from '../common/backoff.ts'
import { argument, callable, rejectOptions } from '../common/check.ts'
import type { Clock } from '../common/clock.ts'
import { attempt, codeOf, throwLater } from '../common/errors.ts'
import { classifyFailure } from '../common/peer-failure.ts'
import { BULK_TRIPS } from '../common/round-trips.ts'
import { isAnything } from '../common/shapes.ts'
import { epochMs, type Timer } from '../common/timers.ts'
import { fallbacksOf, roundTripsOf } from '../internals.ts'
import { type PeerFeed, peerFeedOf } from '../members/peer-feed.ts'
import { onMemberStop } from '../members/stop.ts'
import { connectionless } from '../messages/connectionless.ts'
import { Inbound } from '../messages/inbound.ts'
import type { Namespace } from '../namespace.ts'
import { checkMeta, checkText } from './check.ts'
import { Rooms, ServerPresence } from './rooms.ts'
import type { Changes, Person, Presence, PresenceCluster, Tab } from './types.ts'
import { MESSAGE_BYTES, Message, type PresenceUpdate, read, type UpdateBatch } from './wire.ts'

/**
 * Minimum interval between two broadcasts of presence changes, and between two calls of a room's listener.
 */
const BATCH_INTERVAL_MS = 50
/** Timeout of the request for one page of another member's presence list. */
const REQUEST_TIMEOUT_MS = 30_000
/**
 * At startup, how long to wait for the next page of a member's presence list before giving up on waiting. A
 * member that stays silent this long probably has a blocked event loop.
 */
const SYNC_TIMEOUT_MS = 5_000
/**
 * After a broadcast was lost, how long to wait before fetching all presence lists again. Further losses
 * during the wait share that one fetch.
 */
const RESYNC_DELAY_MS = 1_000
/** Maximum delay between retries of a failed request. The backoff starts at {@link BATCH_INTERVAL_MS}. */
const RETRY_DELAY_MAX_MS = 2_000

/** A person's connections to one room on this server. */
class LocalPresence extends ServerPresence {
  readonly room: string
  readonly id: string

  constructor(at: string, room: string, id: string) {
    super(at, 0, 0, undefined)
    this.room = room
    this.id = id
  }

  toUpdate(): PresenceUpdate {
    const { room, id, tabs, stamp, meta } = this
    return tabs === 0 || stamp === 0 ? [room, id, tabs, 0] : [room, id, tabs, stamp, meta]
  }
}

/**
 * Tracks the download of another member's presence list. The record is kept after the download completes, so
 * that the list is downloaded only once from each process.
 */
interface ListFetch {
  readonly run: string
  /**
   * The people for whom the member has broadcast an update during the download. The downloaded list may be
   * older, so its entries for these people are ignored. Undefined once the download is complete.
   */
  since: Set<string> | undefined
  /** Whether broadcasts were lost during the download, in which case the list must be downloaded again. */
  isOutdated: boolean
  /** Number of pages received. */
  pages: number
  /** Resolves when the member has answered or is gone. */
  answered: Promise<void>
}

/** How far another member has got in downloading this server's presence list. */
interface ListCursor {
  readonly fetchId: string
  readonly people: IterableIterator<PresenceUpdate>
}

const personKey = (room: string, id: string): string => `${room.length} ${room}${id}`

/**
 * Replicates presence. Each server publishes only its own connections, and every update has a person's
 * complete state on that server. Updates therefore never conflict, and a server's entries are simply dropped
 * when it exits.
 */
export class ClusterPresence<M> implements Presence<M> {
  readonly ready: Promise<void>
  readonly #cluster: PresenceCluster
  readonly #peers: PeerFeed
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #clock: Clock
  readonly #epochSeconds: () => number
  readonly #messageBytesMax: number
  readonly #selfName: string
  readonly #rooms: Rooms<M>
  /** The people who are connected to this server. */
  readonly #local = new Set<LocalPresence>()
  /** Local changes that have not been broadcast yet. */
  readonly #unpublished = new Set<LocalPresence>()
  /** By member name: the id of the process whose presence entries this server holds. */
  readonly #instances = new Map<string, string>()
  readonly #fetches = new Map<string, ListFetch>()
  readonly #cursors = new Map<string, ListCursor>()
  /** Number of presence list downloads started so far. It gives each download a unique id. */
  #fetchCount = 0
  #flushTimer: Timer | undefined
  #flushAt = Number.POSITIVE_INFINITY
  /** When other servers and listeners were last notified. */
  #publishedAt = Number.NEGATIVE_INFINITY
  #resyncTimer: Timer | undefined
  /** Whether the initial download of all members' presence lists has finished or timed out. */
  #isReady = false

  constructor(
    cluster: PresenceCluster,
    space: Namespace,
    clock: Clock,
    graceMs: number,
    seconds: () => number = () => Math.floor(epochMs() / 1_000),
    bytesMax: number = MESSAGE_BYTES,
  ) {
    this.#cluster = cluster
    this.#space = space
    this.#inbound = new Inbound(space)
    this.#clock = clock
    this.#epochSeconds = seconds
    this.#messageBytesMax = bytesMax
    this.#selfName = cluster.self.name
    this.#rooms = new Rooms(graceMs)
    this.#inbound.respond('who', isAnything, (fetchId, { from }) => this.#nextListPage(from, fetchId))
    this.#inbound.subscribe('said', isAnything, (bytes, { from }) => this.#receive(from, bytes))
    this.#peers = peerFeedOf(cluster)
    this.#peers.follow({
      up: ({ name, id }, isBack) => {
        this.#dropEntriesOfExitedProcess(name)
        if (isBack) this.#refetchList(name, id)
        else void this.#fetchListOnce(name, id)
      },
      down: ({ name, id }) => this.#handleGone(name, id),
    })
    cluster.on('lagged', ({ source }) => {
      if (source !== 'watch')
        this.#resyncTimer ??= clock.after(RESYNC_DELAY_MS, () => this.#refetchAllLists())
    })
    // A stopped member gets no more updates, so it lists only its own people, as in a partition.
    onMemberStop(cluster, () => {
      for (const [name, run] of this.#instances) this.#handleGone(name, run)
    })
    this.ready = this.#fetchInitialLists()
    // Avoid an unhandled rejection if the member stops and the application never awaits `ready`.
    this.ready.catch(() => {})
  }

  add(room: string, id: string, meta?: M, options?: unknown): Tab<M> {
    rejectOptions('add', options)
    checkText('a room', room)
    checkText('an id', id)
    const checked = meta === undefined ? undefined : checkMeta(meta)
    const known = this.#rooms.entry(room, id, this.#selfName) as LocalPresence | undefined
    const entry = known ?? new LocalPresence(this.#selfName, room, id)
    this.change(entry, 1, checked)
    return new LocalTab(this, entry)
  }

  list(room: string, options?: unknown): Person<M>[] {
    rejectOptions('list', options)
    checkText('a room', room)
    return this.#rooms.list(room)
  }

  get(room: string, id: string): Person<M> | undefined {
    checkText('a room', room)
    checkText('an id', id)
    return this.#rooms.get(room, id)
  }

  count(room: string): number {
    checkText('a room', room)
    return this.#rooms.count(room)
  }

  watch(room: string, listener: (changes: Changes<M>) => void, options?: unknown): () => void {
    rejectOptions('watch', options, 'remove them, and call the returned function to stop watching')
    checkText('a room', room)
    argument(callable, listener, 'the listener')
    return this.#rooms.watch(room, listener)
  }

  /**
   * Changes the number of a person's connections on this server by `more` (1, 0 or -1). Also replaces the
   * person's metadata, unless `meta` is undefined.
   */
  change(entry: LocalPresence, more: number, meta: unknown): void {
    const { room, id } = entry
    this.#rooms.willChange(room, id)
    if (meta !== undefined) {
      entry.stamp = this.#rooms.stamp(room, id, this.#selfName, this.#epochSeconds())
      entry.meta = meta
    } else if (entry.tabs === 0) this.#rooms.adopt(entry, room, id)
    entry.tabs += more
    if (entry.tabs === 0) {
      this.#local.delete(entry)
      this.#rooms.put(this.#clock.now(), room, id, new ServerPresence(this.#selfName, 0, 0, undefined))
    } else if (!this.#local.has(entry)) {
      this.#local.add(entry)
      this.#rooms.put(this.#clock.now(), room, id, entry)
    }
    this.#unpublished.add(entry)
    this.#scheduleFlush()
  }

  /**
   * Sets the timer for the next broadcast of changes, or else for the next expiry of a grace period. The
   * first change after a quiet time is sent immediately, and the changes that follow are batched.
   */
  #scheduleFlush(): void {
    const now = this.#clock.now()
    const isBusy = this.#unpublished.size > 0 || this.#rooms.hasChanges
    const due = isBusy ? now : (this.#rooms.nextAt ?? Number.POSITIVE_INFINITY)
    const at = Math.max(now, due, this.#publishedAt + BATCH_INTERVAL_MS)
    if (at >= this.#flushAt) return
    this.#flushTimer?.cancel()
    this.#flushAt = at
    this.#flushTimer = this.#clock.after(at - now, () => this.#flush())
  }

  #flush(): void {
    this.#flushAt = Number.POSITIVE_INFINITY
    this.#publishedAt = this.#clock.now()
    this.#broadcastChanges()
    this.#rooms.expire(this.#clock.now())
    for (const { watch, changes } of this.#rooms.takeChanges()) {
      try {
        // An earlier listener may have cancelled this watch.
        if (watch.isOpen) watch.listener(changes)
      } catch (error) {
        // Rethrow later, so that the other listeners still run.
        throwLater(error)
      }
    }
    this.#scheduleFlush()
  }

  /** Broadcasts the pending local changes. */
  #broadcastChanges(): void {
    while (this.#unpublished.size > 0) {
      const entries: LocalPresence[] = []
      try {
        const message = new Message(this.#cluster.self.id, this.#messageBytesMax)
        for (const entry of this.#unpublished) {
          if (message.isFull) break
          message.add(entry.toUpdate())
          entries.push(entry)
        }
        this.#space.broadcast('said', message.bytes())
      } catch (error) {
        if (codeOf(error) === 'ERR_HEARSAY_STOPPED') this.#unpublished.clear()
        // Keep the unsent changes, so that the next flush retries them. The usual cause is backpressure.
        return
      }
      for (const entry of entries) this.#unpublished.delete(entry)
    }
  }

  #receive(from: string, bytes: unknown): void {
    if (from === this.#selfName) return
    const updates = this.#decodeUpdates(bytes)
    // Ignore a delayed message from a process instance that has exited.
    if (updates === undefined || !this.#acceptInstance(from, updates.run)) return
    const since = this.#fetches.get(from)?.since
    for (const [room, id, tabs, stamp, meta] of updates.said) {
      since?.add(personKey(room, id))
      this.#rooms.put(this.#clock.now(), room, id, new ServerPresence(from, tabs, stamp, meta))
    }
    this.#scheduleFlush()
  }

  #decodeUpdates(bytes: unknown): UpdateBatch | undefined {
    const updates = read(bytes)
    if (updates === undefined) this.#inbound.drop()
    return updates
  }

  /**
   * Returns whether `run` is the id of the member's live process. If it is, also drops any presence entries
   * that an earlier process with the same member name sent.
   */
  #acceptInstance(name: string, run: string): boolean {
    if (!this.#peers.isLive(name, run)) return false
    this.#dropEntriesOfExitedProcess(name)
    this.#instances.set(name, run)
    return true
  }

  #handleGone(name: string, run: string): void {
    this.#cursors.delete(name)
    if (this.#fetches.get(name)?.run === run) this.#fetches.delete(name)
    this.#dropEntriesOfExitedProcess(name)
  }

  /**
   * Drops a member's presence entries if the process that sent them is no longer live. The sender is not
   * always the process whose exit was just reported: after two quick restarts, the second process may have
   * exited without sending anything.
   */
  #dropEntriesOfExitedProcess(name: string): void {
    const run = this.#instances.get(name)
    if (run === undefined || this.#peers.isLive(name, run)) return
    this.#instances.delete(name)
    this.#rooms.drop(this.#clock.now(), name)
    this.#scheduleFlush()
  }

  async #fetchInitialLists(): Promise<void> {
    await untilReady(this.#cluster)
    await Promise.all(this.#cluster.members().map(({ name, id }) => this.#untilSynced(name, id)))
    // `members` throws if the member has stopped meanwhile.
    this.#cluster.members()
    this.#isReady = true
  }

  /** Resolves when a member has sent its presence list, is gone or has timed out. */
  async #untilSynced(name: string, run: string): Promise<void> {
    const answered = this.#fetchListOnce(name, run).then(() => true)
    const fetch = this.#fetches.get(name)
    let pages: number | undefined
    do {
      pages = fetch?.pages
      const timeoutMs = roundTripsOf(this.#cluster).timeoutMs(SYNC_TIMEOUT_MS, {
        member: name,
        trips: BULK_TRIPS,
      })
      if (await this.#clock.within(answered, timeoutMs)) return
    } while (fetch?.pages !== pages)
    fallbacksOf(this.#cluster).record('presence', name)
  }

  /** Downloads the presence lists of all members again, after broadcasts or membership events were lost. */
  #refetchAllLists(): void {
    this.#resyncTimer = undefined
    for (const [name, run] of this.#instances) if (!this.#peers.isLive(name, run)) this.#handleGone(name, run)
    for (const { name, id } of attempt(() => this.#cluster.members()) ?? []) this.#refetchList(name, id)
  }

  /**
   * Downloads a member's presence list, unless a download from the same process has already been started.
   * Resolves when the member has answered or is gone.
   */
  #fetchListOnce(name: string, run: string): Promise<void> {
    if (name === this.#selfName) return Promise.resolve()
    const known = this.#fetches.get(name)
    if (known?.run === run) return known.answered
    const fetch: ListFetch = {
      run,
      since: new Set(),
      isOutdated: false,
      pages: 0,
      answered: Promise.resolve(),
    }
    this.#fetches.set(name, fetch)
    fetch.answered = this.#fetchWithRetries(name, fetch)
    return fetch.answered
  }

  /**
   * Downloads a member's presence list again after lost broadcasts. A download in progress is allowed to
   * finish first, because under load it would otherwise be restarted forever.
   */
  #refetchList(name: string, run: string): void {
    const known = this.#fetches.get(name)
    if (known?.run === run && known.since !== undefined) known.isOutdated = true
    else {
      this.#fetches.delete(name)
      void this.#fetchListOnce(name, run)
    }
  }

  async #fetchWithRetries(name: string, fetch: ListFetch): Promise<void> {
    const backoff = new Backoff(BATCH_INTERVAL_MS, RETRY_DELAY_MAX_MS)
    while (this.#fetches.get(name) === fetch) {
      fetch.since = new Set()
      fetch.isOutdated = false
      try {
        await this.#readList(name, fetch, fetch.since)
        if (!fetch.isOutdated) break
      } catch (error) {
        if (classifyFailure(error) === 'stopped') break
        // The member timed out or is busy.
        await this.#clock.pause(backoff.next())
        if (!this.#peers.isLive(name, fetch.run) && this.#fetches.get(name) === fetch)
          this.#fetches.delete(name)
      }
    }
    fetch.since = undefined
  }

  /** Downloads a member's presence list page by page, and replaces the local copy of that list. */
  async #readList(name: string, fetch: ListFetch, since: ReadonlySet<string>): Promise<void> {
    const fetchId = Buffer.from(`${this.#cluster.self.id} ${++this.#fetchCount}`)
    const named = new Set<ServerPresence>()
    for (let more = true, isFirst = true; more; isFirst = false) {
      const answer = await this.#requestPage(name, fetchId, isFirst)
      // The member is gone, or has restarted.
      if (this.#fetches.get(name) !== fetch) return
      fetch.pages++
      const updates = answer === undefined ? undefined : this.#decodeUpdates(answer)
      if (updates === undefined || !this.#acceptInstance(name, updates.run)) break
      const now = this.#clock.now()
      for (const [room, id, tabs, stamp, meta, leftMs] of updates.said) {
        if (since.size > 0 && since.has(personKey(room, id))) continue
        if (leftMs !== undefined) {
          // This person has disconnected, but stays listed for a grace period. Copy such entries only at
          // startup, because afterwards this server sees each disconnect itself.
          if (!this.#isReady)
            this.#rooms.addInGrace(
              now,
              room,
              id,
              new ServerPresence('', 0, stamp, stamp === 0 ? undefined : meta),
              leftMs,
            )
          continue
        }
        const entry = new ServerPresence(name, tabs, stamp, meta)
        named.add(entry)
        this.#rooms.put(now, room, id, entry)
      }
      more = updates.more
    }
    if (this.#instances.has(name)) {
      const stays = (room: string, id: string, entry: ServerPresence): boolean =>
        named.has(entry) || since.has(personKey(room, id))
      this.#rooms.drop(this.#clock.now(), name, stays)
    }
    this.#scheduleFlush()
  }

  /**
   * Requests the next page of a member's presence list. Returns undefined if the member does not use
   * presence. The first page travels by datagram, so that an empty list needs no connection.
   */
  async #requestPage(name: string, fetchId: Uint8Array, isFirst: boolean): Promise<unknown> {
    const options = { timeoutMs: REQUEST_TIMEOUT_MS }
    try {
      return await this.#space.request(name, 'who', fetchId, isFirst ? connectionless(options) : options)
    } catch (error) {
      if (classifyFailure(error) === 'no-responder') return undefined
      throw error
    }
  }

  /**
   * Yields the presence list that other servers download: first the people connected to this server, then
   * those who disconnected recently and are still listed. A new server would otherwise show the latter as
   * offline too early.
   */
  *#listEntries(): Generator<PresenceUpdate> {
    for (const entry of this.#local) yield entry.toUpdate()
    for (const { room, id, entry, leftMs } of this.#rooms.inGrace(this.#clock.now()))
      yield [room, id, 0, entry.stamp, entry.meta, Math.ceil(leftMs)]
  }

  /**
   * Answers a request for the next page of this server's presence list.
   *
   * The requester sends the same fetch id until it has all pages, and a different id starts again at the
   * first page. A delayed request can therefore cause duplicates, but never gaps. Changes during the download
   * reach the requester as broadcasts.
   *
   * The first page only says whether there are entries, because datagrams have no forward secrecy.
   */
  #nextListPage(from: string, payload: unknown): Uint8Array {
    const fetchId = Buffer.from(payload as Uint8Array).toString()
    const known = this.#cursors.get(from)
    const cursor = known?.fetchId === fetchId ? known : { fetchId, people: this.#listEntries() }
    const message = new Message(this.#cluster.self.id, this.#messageBytesMax)
    const isFirst = cursor !== known
    let isAtEnd = isFirst && this.#listEntries().next().done === true
    while (!isFirst && !isAtEnd && !message.isFull) {
      const { value, done } = cursor.people.next()
      if (done) isAtEnd = true
      else message.add(value)
    }
    if (isAtEnd) this.#cursors.delete(from)
    else this.#cursors.set(from, cursor)
    return message.bytes(!isAtEnd)
  }
}

class LocalTab<M> implements Tab<M> {
  readonly #presence: ClusterPresence<M>
  /** Undefined after `remove`. */
  #entry: LocalPresence | undefined

  constructor(presence: ClusterPresence<M>, entry: LocalPresence) {
    this.#presence = presence
    this.#entry = entry
  }

  update(meta: M): void {
    const checked = checkMeta(meta)
    if (this.#entry !== undefined) this.#presence.change(this.#entry, 0, checked)
  }

  remove(): void {
    const entry = this.#entry
    this.#entry = undefined
    if (entry !== undefined) this.#presence.change(entry, -1, undefined)
  }
}
