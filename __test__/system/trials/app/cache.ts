// The application's use of the cache.
import { setTimeout as sleep } from 'node:timers/promises'
import type { cache } from '../../../../ts/cache/index.ts'
import { type Call, now } from '../history.ts'
import { roundTripMs } from '../topology.ts'
import { draw, type Workload } from './workload.ts'

/**
 * Half of the calls go to the hot keys, so that loads and deletes overlap. On the other keys, an old value is
 * not soon deleted again.
 */
const [HOT_KEYS, KEYS] = [4, 40]
const TAGS = 8
/** In a stampede, each member reads each key once in each round. */
const [STAMPEDE_KEYS, STAMPEDE_ROUNDS] = [10, 3]

export interface CacheCalls {
  /** Reads new keys that load slowly, and meanwhile deletes an unrelated tag. */
  stampede(): Promise<void>
}

/** Starts the loops. */
export function startCache(work: Workload, open: typeof cache): CacheCalls {
  const { cluster, journal } = work
  const traits = (key: string) => {
    const n = Number(key)
    return { key, tag: `t/${n % TAGS}`, ttlMs: n % 10 === 9 ? 300 : 60_000 }
  }
  const values = open<string>(cluster, 'values', {
    async load(key, loading) {
      const { tag, ttlMs } = traits(key)
      const { id } = await journal.record({ op: 'cache load', ...traits(key) }, () => sleep(draw(20)))
      loading.tags.push(tag)
      loading.ttlMs = ttlMs
      return id
    },
  })
  const forget = (fields: Partial<Call> & { op: string }, act: (call: Call) => Promise<unknown>) =>
    journal.record(fields, (call) => work.seeing(call, () => act(call)))
  work.every(160, () => {
    const { key, tag, ttlMs } = traits(String(draw(draw(2) === 0 ? HOT_KEYS : KEYS)))
    const kind = draw(500)
    if (kind < 440)
      return journal.record({ op: 'cache get', key, from: cluster.self.id }, async (call) => {
        call.value = await values.get(key)
      })
    if (kind < 480) return forget({ op: 'cache delete', key }, () => values.delete(key))
    if (kind < 494)
      return forget({ op: 'cache set', key, tag, ttlMs }, ({ id }) =>
        values.set(key, id, { tags: [tag], ttlMs }),
      )
    if (kind < 499) return forget({ op: 'cache deleteTag', tag }, () => values.deleteTag(tag))
    return forget({ op: 'cache clear' }, () => values.clear())
  })

  work.every(1_500, () => forget({ op: 'cache delete', key: 'unused' }, () => values.delete('unused')))

  // All members read the same new keys, which none deletes.
  const slowMs = 1_000 + 5 * roundTripMs(work.topology)
  const reports = open<string>(cluster, 'reports', {
    async load(key, loading) {
      const quiet = key.startsWith('slow/')
      const { id } = await journal.record({ op: 'cache miss', key, quiet }, () => sleep(quiet ? slowMs : 200))
      loading.tags.push('reports')
      return id
    },
  })
  const read = (key: string) => journal.record({ op: 'cache read', key }, () => reports.get(key))
  work.every(1_000, () => read(String(Math.floor(now() / 2_000))))

  return {
    async stampede() {
      const reads: Promise<Call>[] = []
      for (let round = 0; round < STAMPEDE_ROUNDS; round++) {
        for (let n = 0; n < STAMPEDE_KEYS; n++) reads.push(read(`slow/${n}`))
        await sleep(100)
        await journal.record({ op: 'cache unrelated' }, () => reports.deleteTag('unrelated'))
      }
      await Promise.all(reads)
    },
  }
}
