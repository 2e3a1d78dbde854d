import { BoundedMap } from '../../common/bounded.js'
import { attempt } from '../../common/errors.js'
import { after, type Timer } from '../../common/timers.js'

const CHECK_INTERVAL_MS = 1_000
/** An older server drops a replicated write from its cache within 6 s. The checks must outlast that. */
const CHECKS_PER_WRITE = 8
/** Maximum number of tracked sessions. Beyond it, the oldest ones are not invalidated. */
const SESSIONS_MAX = 20_000

interface SessionsHost {
  hasExpired(sid: string): boolean
  /** Makes a server drop its cached version of a session, unless that was written after `at`. */
  invalidate(server: string, sid: string, at: number): void
}

/**
 * Invalidates this server's session writes in the caches of servers that run an older release. Those servers
 * ignore tombstones, and would serve a cached write again once a later version with a short TTL has expired.
 */
export class LegacySessionCaches {
  readonly #host: SessionsHost
  readonly #writes = new BoundedMap<string, { at: number; servers: Set<string>; checksLeft: number }>(
    SESSIONS_MAX,
  )
  #timer: Timer | undefined

  constructor(host: SessionsHost) {
    this.#host = host
  }

  /** Records that an older server may have cached the version `at` of a session. */
  track(server: string, sid: string, at: number): void {
    const known = this.#writes.get(sid)
    const servers = (known?.servers ?? new Set<string>()).add(server)
    this.#writes.set(sid, { at: Math.max(at, known?.at ?? 0), servers, checksLeft: CHECKS_PER_WRITE })
    this.#timer ??= this.#scheduleCheck()
  }

  #scheduleCheck(): Timer {
    return after(CHECK_INTERVAL_MS, () => this.#check()).unref()
  }

  #check(): void {
    for (const [sid, write] of this.#writes) {
      // Undefined if the cluster has stopped.
      const hasExpired = attempt(() => this.#host.hasExpired(sid))
      if (hasExpired) for (const server of write.servers) this.#host.invalidate(server, sid, write.at)
      if (hasExpired !== false || --write.checksLeft === 0) this.#writes.delete(sid)
    }
    this.#timer = this.#writes.size === 0 ? undefined : this.#scheduleCheck()
  }
}
