import { randomUUID } from 'node:crypto'
import type { Redis } from 'ioredis'
import type { Database } from '../database.js'
import type { Shared } from '../shared.js'

const FILL = `if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('set', KEYS[1], ARGV[2], 'EX', 60) end`

/** A miss leaves a lease under the key, which `delete` removes. A slow load thus never stores an old page. */
export function pageCache(redis: Redis, database: Database): Shared['pages'] {
  return {
    async get(id) {
      const [key, lease] = [`page:${id}`, randomUUID()]
      const found = await redis.set(key, lease, 'EX', 5, 'NX', 'GET')
      if (found?.startsWith('{')) return JSON.parse(found)
      const page = await database.readPage(id)
      if (page !== undefined) await redis.eval(FILL, 1, key, lease, JSON.stringify(page))
      return page
    },
    delete: (id) => redis.del(`page:${id}`),
  }
}
