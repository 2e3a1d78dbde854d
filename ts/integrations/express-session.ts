/**
 * A replicated session store for express-session.
 *
 * @packageDocumentation
 */
import type { EventEmitter } from 'node:events'
// @ts-expect-error: its types are in a separate package
import session from 'express-session'
import { type AnyCluster, type ClusterSource, untilSynced } from '../any-cluster.ts'
import { integer, object, text, wrongArgument } from '../common/check.ts'
import { messageOf } from '../common/errors.ts'
import { checkVersion } from '../common/supported.ts'
import { nextTick } from '../common/timers.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { FirstUse } from '../first-use.ts'
import { quota as checkQuota, type Quota } from '../namespace.ts'
import type { SessionCookie } from './common/sessions/stored.ts'
import { type Sessions, sessionsOf } from './common/sessions.ts'

checkVersion('express-session')

/** Options of {@link HearsaySessions}. */
export interface SessionsOptions {
  /**
   * Stores with the same name (1 to 64 bytes) share their sessions, so use one name per application. Default
   * `express-session`.
   */
  name?: string | undefined
  /**
   * Idle TTL of sessions whose cookie has no `maxAge`, in milliseconds: 1 to 31,536,000,000,000. Default one
   * day. With koa-session's `maxAge: 'session'`, it counts from the session's last change.
   */
  ttlMs?: number | undefined
  /**
   * How long a write waits for other servers, in milliseconds: 1 to 60,000. Slower servers get it by
   * replication. Default: 500 on a LAN, and more between regions.
   *
   * By default, writes skip a server that reports a blocked event loop. If you set this option, they skip it
   * only once the block has lasted this long.
   */
  timeoutMs?: number | undefined
  /** Limits what sessions add to the shared state. Renewals and logouts are never rejected. Default: no limit. */
  quota?: Quota | undefined
}

/** `SessionData` of express-session, which applications extend. */
// biome-ignore lint/suspicious/noExplicitAny: its types are in a separate package, which may not be installed
export type SessionData = any

/** The completion callback of a store method. */
export type SessionCallback = (error?: unknown) => void

/** The methods inherited from the `Store` class of express-session. */
export interface SessionStore extends EventEmitter {
  /** Replaces the session of a request with a new one. */
  regenerate(request: SessionData, callback: SessionCallback): void
  /** Loads a session as an object like `request.session`. */
  load(sid: string, callback: (error: unknown, session?: SessionData) => void): void
  /** Called by express-session. */
  createSession(request: SessionData, session: SessionData): SessionData
}

const Store: new () => SessionStore = session.Store

const checkOptions = object({
  name: text,
  ttlMs: integer(1, TTL_MAX_MS),
  timeoutMs: integer(1, 60_000),
  quota: checkQuota,
})

/** Used when the caller passes no callback. It emits errors as warnings, so that a lost write is noticed. */
function warnOnError(error: unknown): void {
  if (error) process.emitWarning(`a call of the session store failed: ${messageOf(error)}`, 'HearsayWarning')
}

/**
 * Rejects a session of `@fastify/session` whose expiry is an invalid date. After a successful write, that library
 * would throw from the store's callback, and so crash the process.
 */
function checkExpiry(session: SessionData): void {
  const isOfFastify = typeof session?.isModified === 'function'
  if (isOfFastify && session.cookie?.expires && Number.isNaN(Number(session.cookie.expires)))
    throw wrongArgument('cookie.maxAge', 'a finite number of milliseconds', session.cookie.originalMaxAge)
}

/**
 * A session store for express-session that replicates sessions to all servers.
 *
 * Errors go to the callbacks: `ERR_HEARSAY_VALUE` for an oversized session, `ERR_HEARSAY_KEY` for an
 * oversized ID, `ERR_HEARSAY_QUOTA`, `ERR_HEARSAY_STORE_FULL` or `ERR_HEARSAY_STOPPED`. A starting server that
 * is still receiving the sessions after 30 s reports `ERR_HEARSAY_TIMEOUT`.
 *
 * Sessions are stored as JSON. `all`, `ids`, `length` and `clear` let other requests run between pages, so
 * they can miss a session that is created meanwhile.
 *
 * @example
 * ```ts
 * import { HearsaySessions } from 'hearsay/express-session'
 *
 * // Pass it as `store` to `session()`.
 * const store = new HearsaySessions(cluster, { quota: { entriesMax: 200_000, bytesMax: 200_000_000 } })
 * ```
 */
export class HearsaySessions extends Store {
  readonly #store: FirstUse<{ cluster: AnyCluster; sessions: Sessions }>
  readonly #ttlMs: number
  readonly #timeoutMs: number | undefined
  /** The cookie with which each request's session was loaded. It tells `touch` whether the request changed it. */
  readonly #loadedCookies = new WeakMap<object, SessionCookie>()

  /**
   * Creates a store on this cluster.
   *
   * @throws `ERR_HEARSAY_OPTION`.
   */
  constructor(cluster: ClusterSource, options: SessionsOptions = {}) {
    super()
    const { name = 'express-session', ttlMs = 86_400_000, timeoutMs, quota } = checkOptions(options, '')
    this.#store = new FirstUse(cluster, (started) => {
      const sessions = sessionsOf(started, name)
      sessions.ttlMs = Math.max(sessions.ttlMs, ttlMs)
      started.namespace(name, { quota })
      return { cluster: started, sessions }
    })
    this.#ttlMs = ttlMs
    this.#timeoutMs = timeoutMs
  }

  /** Reads a session; `null` if there is none. */
  get(sid: string, callback: (error: unknown, session?: SessionData | null) => void): void {
    this.#runWithCallback((sessions) => sessions.get(sid) ?? null, callback)
  }

  /**
   * Writes a session. Calls back when all servers have it, or after `timeoutMs`. A session that was destroyed
   * stays destroyed.
   */
  set(sid: string, session: SessionData, callback?: SessionCallback): void {
    this.#runWithCallback((sessions) => {
      checkExpiry(session)
      return sessions.set(sid, session, this.#ttlMs, this.#timeoutMs)
    }, callback)
  }

  /**
   * Like `set`, but only if the session exists and has this generation. Otherwise the error's code is `ENOENT`.
   * `@fastify/session` calls it since version 11.2. A generation that was replaced stays invalid on all servers.
   *
   * If two servers regenerate one session concurrently, only one of the new IDs stays valid, even if both
   * calls succeed.
   */
  compareAndSet(sid: string, generation: string, session: SessionData, callback?: SessionCallback): void {
    this.#runWithCallback(async (sessions) => {
      checkExpiry(session)
      if (await sessions.compareAndSet(sid, generation, session, this.#ttlMs, this.#timeoutMs)) return
      throw Object.assign(new Error('the session has expired, or was destroyed or regenerated'), {
        code: 'ENOENT',
      })
    }, callback)
  }

  /**
   * Stores a session's cookie, and never undoes a concurrent `set`. If only the expiry is later, it writes only
   * if that adds at least a tenth of the TTL. An expiry in the past destroys the session.
   */
  touch(sid: string, session: SessionData, callback?: SessionCallback): void {
    const loaded = this.#loadedCookies.get(session)
    this.#runWithCallback(
      (sessions) => sessions.touch(sid, session, this.#ttlMs, this.#timeoutMs, loaded),
      callback,
    )
  }

  /** Called by express-session. */
  override createSession(request: SessionData, session: SessionData): SessionData {
    const { cookie } = session
    const created = super.createSession(request, session)
    this.#loadedCookies.set(created, cookie)
    return created
  }

  /**
   * Destroys a session. Calls back when all servers have removed it, or after `timeoutMs`.
   *
   * Its ID stays blocked for the session's remaining TTL plus an hour. If the state is full, the ID is not
   * blocked, and a running request can write the session again.
   */
  destroy(sid: string, callback?: SessionCallback): void {
    this.#runWithCallback((sessions) => sessions.destroy(sid, this.#timeoutMs), callback)
  }

  /** Lists all sessions, each with its ID in `id`. */
  all(callback: (error: unknown, sessions?: SessionData[]) => void): void {
    this.#runWithCallback((sessions) => sessions.all(), callback)
  }

  /** Lists the IDs of all sessions. */
  ids(callback: (error: unknown, ids?: string[]) => void): void {
    this.#runWithCallback((sessions) => sessions.ids(), callback)
  }

  /** Counts the sessions. */
  length(callback: (error: unknown, length?: number) => void): void {
    this.#runWithCallback(async (sessions) => (await sessions.ids()).length, callback)
  }

  /** Destroys all sessions. */
  clear(callback?: SessionCallback): void {
    this.#runWithCallback((sessions) => sessions.clear(this.#timeoutMs), callback)
  }

  /**
   * Runs `work` and passes its result or error to `callback`. The callback runs outside the promise chain, so
   * its exceptions reach the application.
   *
   * A joining server first waits for the shared state, because a missing session would log its user out.
   */
  #runWithCallback<T>(
    work: (sessions: Sessions) => T | Promise<T>,
    callback?: (error: unknown, result?: T) => void,
  ): void {
    const done = callback ?? warnOnError
    const pending = this.#store.use(({ cluster, sessions }) => {
      const wait = untilSynced(cluster) ?? sessions.untilCurrent()
      return wait === undefined ? work(sessions) : wait.then(() => work(sessions))
    })
    pending.then(
      (result) => nextTick(done, null, result),
      (error) => nextTick(done, error),
    )
  }
}
