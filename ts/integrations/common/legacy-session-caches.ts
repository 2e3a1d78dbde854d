import { BoundedMap } from '../../common/bounded.js'
import { attempt } from '../../common/errors.js'
import { after, epochMs, sleep, type Timer } from '../../common/timers.js'

const CHECK_INTERVAL_MS = 1_000
/** An older server drops a replicated write from its cache within 6 s. The checks must outlast that. */
const CHECKS_PER_WRITE = 8
/** Maximum number of tracked writes. Beyond it, the oldest ones are not invalidated. */
const WRITES_MAX = 20_000
/** Invalidations are paced, so that the application's requests do not queue behind thousands of them. */
const BATCH_SIZE = 100
const BATCH_INTERVAL_MS = 10

/** A session write that was sent directly. */
export interface SentWrite {
  sid: string
  at: number
  /** When the write's own TTL expires, in epoch milliseconds. */
  expiresAt: number
}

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
  readonly #writes = new BoundedMap<SentWrite, { servers: Set<string>; checksLeft: number }>(WRITES_MAX)
  #timer: Timer | undefined

  constructor(host: SessionsHost) {
    this.#host = host
  }

  /** Records that an older server may have cached a write. */
  track(server: string, write: SentWrite): void {
    const servers = (this.#writes.get(write)?.servers ?? new Set<string>()).add(server)
    this.#writes.set(write, { servers, checksLeft: CHECKS_PER_WRITE })
    this.#timer ??= this.#scheduleCheck()
  }

  #scheduleCheck(): Timer {
    return after(CHECK_INTERVAL_MS, () => void this.#check()).unref()
  }

  async #check(): Promise<void> {
    let sent = 0
    for (const [write, tracked] of [...this.#writes]) {
      if (sent >= BATCH_SIZE) {
        sent = 0
        await sleep(BATCH_INTERVAL_MS, { ref: false })
      }
      // Undefined if the cluster has stopped.
      const hasExpired = attempt(() => this.#host.hasExpired(write.sid))
      // A cached write expires by itself. Invalidating it could hide a new login on a server whose clock is behind.
      const isDone = hasExpired === undefined || write.expiresAt <= epochMs()
      // Each check repeats the message, because a server ignores it until the session has expired by its own clock.
      if (hasExpired && !isDone) {
        for (const server of tracked.servers) this.#host.invalidate(server, write.sid, write.at)
        sent += tracked.servers.size
      }
      if (isDone || --tracked.checksLeft === 0) this.#writes.delete(write)
    }
    this.#timer = this.#writes.size === 0 ? undefined : this.#scheduleCheck()
  }
}
