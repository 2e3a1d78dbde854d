import type { Redis } from 'ioredis'
import type { Logger } from 'pino'
import type { PresenceChanges } from '../shared.js'

/** How long a user stays after closing a tab, and after its server has gone silent. Both match hearsay's defaults. */
const GRACE_MS = 5_000
const SILENT_MS = 10_500
const REFRESH_MS = 500

/** Takes pairs of a user and a TTL, sets their expiry by Redis's clock, and returns all users. */
const REFRESH = `
local time = redis.call('time')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
for i = 1, #ARGV, 2 do redis.call('zadd', KEYS[1], now + ARGV[i + 1], ARGV[i]) end
redis.call('zremrangebyscore', KEYS[1], 0, now)
return redis.call('zrange', KEYS[1], 0, -1)`

/** The users of the wiki's only room, in a sorted set with heartbeats. */
export class RedisPresence {
  readonly #redis: Redis
  readonly #tabs = new Set<{ user: string }>()
  readonly #closed: string[] = []
  readonly #timer: NodeJS.Timeout
  #users: string[] = []
  #listener: ((changes: PresenceChanges) => void) | undefined

  constructor(redis: Redis, logger: Logger) {
    this.#redis = redis
    const warn = (error: unknown) => logger.warn(error, 'presence was not refreshed')
    this.#timer = setInterval(() => this.refresh().catch(warn), REFRESH_MS)
  }

  add(_room: string, user: string): { remove(): void } {
    const tab = { user }
    this.#tabs.add(tab)
    return { remove: () => this.#tabs.delete(tab) && this.#closed.push(user) }
  }

  list(): { id: string }[] {
    return this.#users.map((id) => ({ id }))
  }

  watch(_room: string, listener: (changes: PresenceChanges) => void): void {
    this.#listener = listener
  }

  async refresh(): Promise<void> {
    const closed = this.#closed.splice(0).flatMap((user) => [user, GRACE_MS])
    const open = [...this.#tabs].flatMap(({ user }) => [user, SILENT_MS])
    const users = (await this.#redis.eval(REFRESH, 1, 'online', ...closed, ...open)) as string[]
    const joined = users.filter((id) => !this.#users.includes(id)).map((id) => ({ id }))
    const left = this.#users.filter((id) => !users.includes(id))
    this.#users = users
    if (joined.length + left.length > 0) this.#listener?.({ joined, left })
  }

  close(): Promise<void> {
    clearInterval(this.#timer)
    return this.refresh()
  }
}
