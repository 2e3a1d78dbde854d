// The faults that the application itself causes: a high write rate, a blocked event loop, and data that fills
// a limit.
import { setTimeout as sleep } from 'node:timers/promises'
import { now } from '../history.ts'
import type { Workload } from './workload.ts'

/** The flood reuses its keys, so that it leaves a bounded number of tombstones. */
const FLOOD_KEYS = 30_000
const QUOTA_BYTES = 100_000

export interface LoadCalls {
  /** Writes so many expiring keys per second from now on. */
  flood(rate: number): void
  block(ms: number): void
  /** Writes `count` values of `bytes` each, or fewer if the state is full before. */
  fill(count: number, bytes: number): Promise<void>
  /** Writes twice the quota of a namespace, and records how many values were accepted. */
  exceedQuota(): Promise<void>
  /** Deletes what `fill` and `exceedQuota` wrote. */
  free(): void
  usage(): { bytes: number; entries: number }
}

export function startLoad({ cluster, journal, stopped }: Workload): LoadCalls {
  const { state } = cluster
  const drafts = cluster.namespace('drafts', { quota: { bytesMax: QUOTA_BYTES } }).state
  let flooding: NodeJS.Timeout | undefined
  stopped.addEventListener('abort', () => clearInterval(flooding))
  return {
    flood(rate) {
      clearInterval(flooding)
      if (rate === 0) return
      let [last, n] = [now(), 0]
      flooding = setInterval(() => {
        // Writes that a pause has skipped are not made up for.
        const due = (Math.min(now() - last, 200) * rate) / 1_000
        last = now()
        for (let left = due; left > 0; left--) state.set(`flood/${n++ % FLOOD_KEYS}`, 1, { ttlMs: 1_000 })
      }, 10)
    },
    block(ms) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
    },
    async fill(count, bytes) {
      const prefix = `filler/${Math.round(now())}/`
      await journal.record({ op: 'fill' }, async () => {
        for (let n = 0; n < count; n++) {
          state.set(`${prefix}${n}`, 'x'.repeat(bytes))
          if (bytes > 10_000 || n % 100 === 0) await sleep(10)
        }
      })
    },
    async exceedQuota() {
      await journal.record({ op: 'quota', of: QUOTA_BYTES }, (call) => {
        for (call.n = 0; call.n < 2 * QUOTA_BYTES; call.n += 1_000) drafts.set(`${call.n}`, 'x'.repeat(1_000))
      })
    },
    free() {
      for (const key of state.keys({ prefix: 'filler/' })) state.delete(key)
      for (const key of drafts.keys()) drafts.delete(key)
    },
    usage() {
      const { bytes, keys, tombstones } = cluster.metrics().store
      return { bytes, entries: keys + tombstones }
    },
  }
}
