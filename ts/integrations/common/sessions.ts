import { beyondQuota, isRunning, shortenTombstones } from '../../addon/natives.js'
import type { AnyCluster } from '../../any-cluster.js'
import { BoundedMap } from '../../common/bounded.js'
import { checkKey, show } from '../../common/check.js'
import { attempt, codeOf, HearsayError } from '../../common/errors.js'
import { isAnything, isString, listOf } from '../../common/shapes.js'
import { after, epochMs, performance, type Timer } from '../../common/timers.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { shared } from './shared.js'

const WRITTEN = 'written'
/** Prefixes of keys of the state: of sessions, and of marks that a session was destroyed. */
const LIVE = '+'
const GONE = '-'
/** How long beyond the end of its TTL a destroyed session cannot be written again: no request lasts longer. */
const TOMBSTONE_GRACE_MS = 3_600_000
/** Destroyed IDs without a known session that are remembered, and how many of them each sweep looks up in the state. */
const UNKNOWN_MAX = 10_000
const UNKNOWN_PER_SWEEP = 500
/** How long another server's change is cached. The shared state delivers the same change within this time. */
const RECENT_TTL_MS = 10_000
const SWEEP_INTERVAL_MS = 1_000
/** Capacity for recent changes, in characters. The oldest are evicted first, and arrive later through the shared state. */
const RECENT_CHARS_MAX = 16_000_000
/** How long a server gets no changes after a timeout. */
const PEER_BACKOFF_MS = 1_000
/** Sessions that one message destroys at most. */
const TOGETHER = 1_000
const TTL_MAX_MS = 31_536_000_000_000

/** A session in its JSON form, as far as it is looked at here. */
export interface Content {
  cookie?: { expires?: unknown; originalExpires?: unknown } | undefined
}

interface Written {
  /** By the clock of the server that wrote it, but always later than what it replaces. */
  at: number
  data: Content
}

/**
 * What a server sends to the others after it wrote or destroyed sessions. `unmarked`: it did not know the session, and wrote no tombstone.
 */
type SessionChange = { gone: string[]; unmarked?: boolean } | (Written & { sid: string; ttlMs: number })

interface RecentWrite {
  at: number
  /** JSON of the session; undefined if it is destroyed. */
  text: string | undefined
  /** By `performance.now()`. */
  expiresAt: number
}

const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null

/** A session as it is after `JSON.stringify` and `JSON.parse`: express-session compares sessions in that form. */
function plain(session: Content): Content {
  if (isObject(session)) return JSON.parse(JSON.stringify(session))
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `a session must be an object, got ${show(session)}`)
}

function isWritten(value: unknown): value is Written {
  const { at, data } = (value ?? {}) as Partial<Written>
  return typeof at === 'number' && isObject(data)
}

/** When a session ends that was last used at `usedAt`. `ttlMs` holds for cookies without a time of their own, which end with the browser. */
function endOf({ cookie }: Content, usedAt: number, ttlMs: number): number {
  const expires = cookie?.expires
  const end = expires ? new Date(expires as string).getTime() : Number.NaN
  return Number.isNaN(end) ? usedAt + ttlMs : end
}

/** The JSON of a session without the expiry of its cookie. */
const withoutExpiry = (data: Content): string =>
  JSON.stringify({ ...data, cookie: { ...data.cookie, expires: undefined, originalExpires: undefined } })

/**
 * The sessions of a cluster. The shared state holds them, so they live as long as one member does. As the next request may reach any
 * server, each write is also told to all, and their answers are awaited.
 */
export class Sessions {
  /** The longest TTL that the stores of this process give to a session whose cookie has no expiry. */
  ttlMs = 0
  readonly #cluster: AnyCluster
  readonly #space: Namespace
  readonly #inbound: Inbound
  /** Recent writes of other servers, oldest first. */
  readonly #recent = new BoundedMap<string, RecentWrite>(RECENT_CHARS_MAX, {
    weigh: (recent, sid) => sizeOf(sid, recent),
  })
  /**
   * IDs that were destroyed while no session was known for them, and until when, by `performance.now()`. Any visitor can cause these, so they
   * get a mark in the shared state only if their session turns up.
   */
  readonly #unknown = new BoundedMap<string, number>(UNKNOWN_MAX)
  readonly #doubted = new Map<string, number>()
  #sweeper: Timer | undefined

  constructor(cluster: AnyCluster, name: string) {
    this.#cluster = cluster
    this.#space = cluster.namespace(name, { codec: 'json' })
    shortenTombstones(cluster, name)
    this.#inbound = new Inbound(this.#space)
    this.#inbound.respond(WRITTEN, isAnything, (change) => this.#apply(change as SessionChange))
    void this.#follow()
  }

  /** A copy of the session; undefined if there is none. */
  get(sid: string): Content | undefined {
    return this.#read(sid)?.data
  }

  /** Writes a session, unless it was destroyed. */
  async set(sid: string, session: Content, ttlMs: number, timeoutMs: number): Promise<void> {
    if (this.#isGone(sid)) return
    const data = plain(session)
    const now = epochMs()
    const left = Math.min(Math.ceil(endOf(data, now, ttlMs) - now), TTL_MAX_MS)
    if (left <= 0) return this.destroy(sid, timeoutMs)
    // With `rolling`, @fastify/session calls `set` for every request. As in `touch`, a small gain is not worth a write to every server.
    const found = this.#read(sid)
    if (found !== undefined) {
      const gained = endOf(data, now, ttlMs) - endOf(found.data, found.at, ttlMs)
      if (gained >= 0 && gained < left / 10 && withoutExpiry(found.data) === withoutExpiry(data)) return
    }
    const written = this.#write(sid, data, left)
    await this.#notifyAll({ sid, ttlMs: left, ...written }, timeoutMs)
  }

  /** Makes a session last longer. Writes it only if it gains a tenth of its lifetime, as each write goes to every server. */
  touch(sid: string, session: Content, ttlMs: number): void {
    const found = this.#read(sid)
    if (found === undefined) return
    const now = epochMs()
    const end = endOf(session, now, ttlMs)
    const gained = Math.abs(end - endOf(found.data, found.at, ttlMs))
    if (end <= now || gained < (end - now) / 10) return
    const data = { ...found.data, ...plain({ cookie: session.cookie }) }
    this.#write(sid, data, Math.min(Math.ceil(end - now), TTL_MAX_MS))
  }

  /** Ends a session: requests that still run cannot write it again. */
  async destroy(sid: string, timeoutMs: number): Promise<void> {
    if (this.#isGone(sid)) return
    if (this.#read(sid) !== undefined) return this.#end([sid], timeoutMs)
    // This checks the length of the ID.
    this.#space.state.delete(LIVE + sid)
    const change = { gone: [sid], unmarked: true }
    this.#apply(change)
    await this.#notifyAll(change, timeoutMs)
  }

  /** Ends all sessions. */
  async clear(timeoutMs: number): Promise<void> {
    const ids = this.ids()
    for (let i = 0; i < ids.length; i += TOGETHER) await this.#end(ids.slice(i, i + TOGETHER), timeoutMs)
  }

  /** The IDs of all sessions. */
  ids(): string[] {
    const ids = new Set(this.#space.state.keys({ prefix: LIVE }).map((key) => key.slice(LIVE.length)))
    for (const sid of this.#recent.keys()) if (this.#read(sid) !== undefined) ids.add(sid)
    return [...ids].filter((sid) => !this.#isGone(sid))
  }

  /**
   * Deletes what was written by a server that did not know yet that the session is destroyed, as on the other side of a partition. Else the
   * session would be back when the mark of its destruction expires.
   */
  async #follow(): Promise<void> {
    const { state } = this.#space
    try {
      for await (const { type, key } of state.watch(GONE))
        if (type === 'set') state.delete(LIVE + key.slice(GONE.length))
    } catch {
      // The cluster has ended.
    }
  }

  #isGone(sid: string): boolean {
    checkKey(sid)
    const recent = this.#fresh(sid)
    if (recent !== undefined && recent.text === undefined) return true
    return this.#unknown.has(sid) || this.#space.state.has(GONE + sid)
  }

  #fresh(sid: string): RecentWrite | undefined {
    const recent = this.#recent.get(sid)
    return recent !== undefined && recent.expiresAt > performance.now() ? recent : undefined
  }

  #read(sid: string): Written | undefined {
    return this.#isGone(sid) ? undefined : this.#held(sid)
  }

  /** The newest version of a session, whether it is destroyed or not. */
  #held(sid: string): Written | undefined {
    const held = this.#inbound.get(LIVE + sid, isWritten)
    const recent = this.#fresh(sid)
    if (recent?.text === undefined || (held !== undefined && held.at >= recent.at)) return held
    return { at: recent.at, data: JSON.parse(recent.text) }
  }

  #write(sid: string, data: Content, ttlMs: number): Written {
    const written = { at: Math.max(epochMs(), (this.#read(sid)?.at ?? 0) + 1), data }
    this.#space.state.set(LIVE + sid, written, { ttlMs })
    return written
  }

  /** Deletes a session, and marks it for as long as a copy of it could last, for example on the other side of a partition. */
  #mark(sid: string): void {
    const { state } = this.#space
    const held = this.#held(sid)
    const left = held === undefined ? 0 : Math.max(0, endOf(held.data, held.at, this.ttlMs) - epochMs())
    state.delete(LIVE + sid)
    const ttlMs = Math.min(Math.ceil(left) + TOMBSTONE_GRACE_MS, TTL_MAX_MS)
    beyondQuota(this.#cluster, () => state.set(GONE + sid, 1, { ttlMs }))
  }

  /** Marks a session that was unknown when it was destroyed, if it is known now. Returns whether it did. */
  #markIfKnown(sid: string): boolean {
    const isMarked = attempt(() => {
      if (this.#held(sid) === undefined) return false
      this.#mark(sid)
      return true
    })
    return isMarked === true
  }

  async #end(ids: string[], timeoutMs: number): Promise<void> {
    let full: unknown
    for (const sid of ids) {
      try {
        this.#mark(sid)
      } catch (error) {
        // The other sessions are destroyed nevertheless.
        full ??= error
      }
    }
    const change = { gone: ids }
    this.#apply(change)
    await this.#notifyAll(change, timeoutMs)
    if (full !== undefined) throw full
  }

  /** Sends a change to all other servers. Servers that do not answer get it later through the shared state. */
  async #notifyAll(change: SessionChange, timeoutMs: number): Promise<void> {
    const now = performance.now()
    for (const [name, expiresAt] of this.#doubted) if (expiresAt <= now) this.#doubted.delete(name)
    const own = this.#cluster.self.name
    const others = this.#cluster
      .members({ liveness: 'alive' })
      .filter(({ name }) => name !== own && !this.#doubted.has(name))
    await Promise.all(
      others.map(async ({ name }) => {
        try {
          await this.#space.request(name, WRITTEN, change, { timeoutMs })
        } catch (error) {
          if (codeOf(error) === 'ERR_HEARSAY_TIMEOUT')
            this.#doubted.set(name, performance.now() + PEER_BACKOFF_MS)
        }
      }),
    )
  }

  /** Applies a change, usually from another server. The result only acknowledges it. */
  #apply(change: SessionChange): true {
    const now = performance.now()
    if (isObject(change) && 'gone' in change && listOf(isString)(change.gone)) {
      for (const sid of change.gone) {
        if (change.unmarked === true && !this.#markIfKnown(sid))
          this.#unknown.set(sid, now + TOMBSTONE_GRACE_MS)
        this.#keep(sid, { at: 0, text: undefined, expiresAt: now + RECENT_TTL_MS })
      }
      return true
    }
    const { sid, ttlMs } = (change ?? {}) as { sid?: unknown; ttlMs?: unknown }
    if (!isWritten(change) || typeof sid !== 'string' || typeof ttlMs !== 'number') throw this.#inbound.drop()
    const { at, data } = change
    if (!this.#isGone(sid) && (this.#read(sid)?.at ?? 0) < at)
      this.#keep(sid, { at, text: JSON.stringify(data), expiresAt: now + Math.min(ttlMs, RECENT_TTL_MS) })
    return true
  }

  #keep(sid: string, recent: RecentWrite): void {
    this.#recent.set(sid, recent)
    this.#sweeper ??= after(SWEEP_INTERVAL_MS, () => this.#sweep()).unref()
  }

  #sweep(): void {
    const now = performance.now()
    for (const [sid, { expiresAt }] of this.#recent) if (expiresAt <= now) this.#recent.delete(sid)
    for (let left = Math.min(this.#unknown.size, UNKNOWN_PER_SWEEP); left > 0; left--) {
      const [sid = '', expiresAt = 0] = this.#unknown.oldest() ?? []
      if (this.#markIfKnown(sid) || expiresAt <= now) this.#unknown.delete(sid)
      else this.#unknown.set(sid, expiresAt)
    }
    const isIdle = this.#recent.size + this.#unknown.size === 0 || !isRunning(this.#cluster)
    this.#sweeper = isIdle ? undefined : after(SWEEP_INTERVAL_MS, () => this.#sweep()).unref()
  }
}

/** Characters of an entry, and 100 for the memory that it takes besides. */
const sizeOf = (sid: string, { text = '' }: RecentWrite): number => sid.length + text.length + 100

/** The sessions of this name: stores of one process share them. */
export const sessionsOf: (cluster: AnyCluster, name: string) => Sessions = shared(
  'sessions',
  (cluster, name) => new Sessions(cluster, name),
)
