// A server with a cache, whose database is a number that the test writes.

import { setTimeout as sleep } from 'node:timers/promises'
import { cache, nextUseCacheHandler } from '../../ts/cache/index.ts'
import { Cluster } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

const { SEED, NAME = 'a' } = process.env
const cluster = await Cluster.start({ name: NAME, profile: 'local', seeds: SEED === undefined ? [] : [SEED] })
let [version, loadMs] = [1, 0]
const loads: Record<string, number> = {}
const values = cache(cluster, 'values', {
  ttlMs: 600_000,
  load: async (key) => {
    loads[key] = (loads[key] ?? 0) + 1
    const loaded = version
    await sleep(loadMs)
    return loaded
  },
})
// A delete resolves when this member has greeted all others.
await values.delete('nothing', { timeoutMs: 60_000 })

answer({
  address: () => cluster.self.address,
  write: (number: number) => {
    version = number
  },
  slow: (ms: number) => {
    loadMs = ms
  },
  get: (keys: string[]) => Promise.all(keys.map((key) => values.get(key))),
  delete: async (key: string) => {
    const began = performance.now()
    await values.delete(key, { timeoutMs: 60_000 })
    return performance.now() - began
  },
  loads: () => loads,
  leave: () => cluster.leave({ timeoutMs: 10_000 }),
  /** From now on this process ends as one of Next.js does, which knows nothing of the cluster. */
  beNext: async () => {
    await nextUseCacheHandler(async () => ({ cluster, pages: values })).getExpiration([])
    process.once('SIGTERM', () => process.exit(143))
  },
})
