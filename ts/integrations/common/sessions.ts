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
/** State key prefixes for sessions, and for the markers of destroyed sessions. */
const LIVE = '+'
const GONE = '-'
/**
 * How long a destroy marker outlives the session's TTL. It must outlast any request that could still write
 * the session.
 */
const TOMBSTONE_GRACE_MS = 3_600_000
/**
 * How many destroyed IDs without a known session are remembered, and how many each sweep looks up in the
 * state.
 */
const UNKNOWN_MAX = 10_000
const UNKNOWN_PER_SWEEP = 500
/** How long another server's change is cached. The shared state delivers the same change within this time. */
const RECENT_TTL_MS = 10_000
const SWEEP_INTERVAL_MS = 1_000
/**
 * Capacity for recent changes, in characters. The oldest are evicted first, and arrive later through the
 * shared state.
 */
const RECENT_CHARS_MAX = 16_000_000
/** How long notifications skip a server after it has timed out. */
const PEER_BACKOFF_MS = 1_000
/** Maximum number of sessions destroyed by one message. */
const TOGETHER = 1_000
const TTL_MAX_MS = 31_536_000_000_000

/** The fields of a session's JSON form that this module reads. */
export interface Content {
  cookie?: { expires?: unknown; originalExpires?: unknown } | undefined
}

interface Written {
  /** Write time by the writer's clock. Always greater than that of the version it replaces. */
  at: number
  data: Content
}

/**
 * Notifies other servers of a write or a destroy. `unmarked` means that the sender did not know the session,
 * and wrote no marker.
 */
type SessionChange = { gone: string[]; unmarked?: boolean } | (Written & { sid: string; ttlMs: number })

interface RecentWrite {
  at: number
  /** The session as JSON; undefined if it was destroyed. */
  text: string | undefined
  /** By `performance.now()`. */
  expiresAt: number
}

const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null

/** Copies a session through JSON, which is the form in which express-session compares sessions. */
function plain(session: Content): Content {
  if (isObject(session)) return JSON.parse(JSON.stringify(session))
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `a session must be an object, got ${show(session)}`)
}

function isWritten(value: unknown): value is Written {
  const { at, data } = (value ?? {}) as Partial<Written>
  return typeof at === 'number' && isObject(data)
}

/**
 * Returns the expiry time of a session last used at `usedAt`. `ttlMs` applies if the cookie has no expiry.
 */
function endOf({ cookie }: Content, usedAt: number, ttlMs: number): number {
  const expires = cookie?.expires
  const end = expires ? new Date(expires as string).getTime() : Number.NaN
  return Number.isNaN(end) ? usedAt + ttlMs : end
}

/** Serializes a session without its cookie's expiry, for comparison. */
const withoutExpiry = (data: Content): string =>
  JSON.stringify({ ...data, cookie: { ...data.cookie, expires: undefined, originalExpires: undefined } })

/**
 * Stores sessions in the shared state, so they survive as long as any member does.
 *
 * A user's next request can reach any server before replication does. Each write is therefore also sent
 * directly to all servers, and waits for their acknowledgements.
 */
export class Sessions {
  /** TTL for sessions whose cookie has no expiry: the longest one among the stores in this process. */
  ttlMs = 0
  readonly #cluster: AnyCluster
  readonly #space: Namespace
  readonly #inbound: Inbound
  /** Recent writes of other servers, oldest first. */
  readonly #recent = new BoundedMap<string, RecentWrite>(RECENT_CHARS_MAX, {
    weigh: (recent, sid) => sizeOf(sid, recent),
  })
  /**
   * IDs that were destroyed without a known session, with their expiry by `performance.now()`. Any visitor
   * can cause these, so they get a marker in the shared state only if the session arrives later.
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

  /** Returns a copy of a session, or undefined if there is none. */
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
    // With `rolling`, @fastify/session calls `set` for every request. As in `touch`, skip writes that barely
    // extend the expiry.
    const found = this.#read(sid)
    if (found !== undefined) {
      const gained = endOf(data, now, ttlMs) - endOf(found.data, found.at, ttlMs)
      if (gained >= 0 && gained < left / 10 && withoutExpiry(found.data) === withoutExpiry(data)) return
    }
    const written = this.#write(sid, data, left)
    await this.#notifyAll({ sid, ttlMs: left, ...written }, timeoutMs)
  }

  /**
   * Extends a session's expiry. Each write replicates to every server, so it is skipped unless the expiry
   * moves by a tenth of the TTL.
   */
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

  /** Destroys a session, so that requests still in progress cannot write it back. */
  async destroy(sid: string, timeoutMs: number): Promise<void> {
    if (this.#isGone(sid)) return
    if (this.#read(sid) !== undefined) return this.#end([sid], timeoutMs)
    // Called to validate the ID: it throws if the key is too long.
    this.#space.state.delete(LIVE + sid)
    const change = { gone: [sid], unmarked: true }
    this.#apply(change)
    await this.#notifyAll(change, timeoutMs)
  }

  /** Destroys all sessions. */
  async clear(timeoutMs: number): Promise<void> {
    const ids = this.ids()
    for (let i = 0; i < ids.length; i += TOGETHER) await this.#end(ids.slice(i, i + TOGETHER), timeoutMs)
  }

  /** Lists the IDs of all sessions. */
  ids(): string[] {
    const ids = new Set(this.#space.state.keys({ prefix: LIVE }).map((key) => key.slice(LIVE.length)))
    for (const sid of this.#recent.keys()) if (this.#read(sid) !== undefined) ids.add(sid)
    return [...ids].filter((sid) => !this.#isGone(sid))
  }

  /**
   * Deletes a session whenever its destroy marker arrives. A server across a partition may have rewritten the
   * session, which would otherwise reappear when the marker expires.
   */
  async #follow(): Promise<void> {
    const { state } = this.#space
    try {
      for await (const { type, key } of state.watch(GONE))
        if (type === 'set') state.delete(LIVE + key.slice(GONE.length))
    } catch {
      // The cluster has stopped.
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

  /** Returns the newest version of a session, even if it was destroyed. */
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

  /** Deletes a session, and writes a marker that outlives any copy of it, such as one across a partition. */
  #mark(sid: string): void {
    const { state } = this.#space
    const held = this.#held(sid)
    const left = held === undefined ? 0 : Math.max(0, endOf(held.data, held.at, this.ttlMs) - epochMs())
    state.delete(LIVE + sid)
    const ttlMs = Math.min(Math.ceil(left) + TOMBSTONE_GRACE_MS, TTL_MAX_MS)
    beyondQuota(this.#cluster, () => state.set(GONE + sid, 1, { ttlMs }))
  }

  /** Writes the marker for a destroyed ID if its session has arrived since. Returns whether it did. */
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
        // Destroy the remaining sessions before reporting the error.
        full ??= error
      }
    }
    const change = { gone: ids }
    this.#apply(change)
    await this.#notifyAll(change, timeoutMs)
    if (full !== undefined) throw full
  }

  /**
   * Sends a change to all other servers. Servers that do not answer get it later through the shared state.
   */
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

  /** Applies a change, usually from another server. Returns `true` as the acknowledgement. */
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

/** Size of a cache entry in characters, plus 100 for its overhead. */
const sizeOf = (sid: string, { text = '' }: RecentWrite): number => sid.length + text.length + 100

/** Returns the sessions for a name. All stores in the process share them. */
export const sessionsOf: (cluster: AnyCluster, name: string) => Sessions = shared(
  'sessions',
  (cluster, name) => new Sessions(cluster, name),
)
