// The endpoint that shows what takes the memory of a member.
import { nativeOf } from '../../addon/natives.ts'
import { callAddon } from '../../common/errors.ts'
import { nextTurn, performance } from '../../common/timers.ts'
import type { NativeUsage, ScannedUsage } from '../../native.ts'
import { exposedBy } from '../../state/exposed.ts'
import { hostOf } from '../../state/state.ts'
import { SPACES } from '../../state/watchers.ts'
import type { RouteCall } from './call.ts'
import { HttpError } from './reply.ts'
import { parseIntegerParameter } from './values.ts'

/** How long a scan runs before it yields to the event loop. */
const TIME_SLICE_MS = 2
/** Maximum concurrent scans in this thread. */
const SCANS_MAX = 8
/** Upper limit of the query parameter `limit`. */
const LISTED_MAX = 1_000

/** Counts of keys, tombstones and their bytes. `namespace` is absent outside namespaces. */
export type Usage = Omit<NativeUsage, 'key'>

/** The answer of `/v1/memory`. Each list is sorted by bytes, largest first. */
export interface MemoryAnswer {
  readonly total: Usage
  readonly namespaces: (Usage & { exposed: boolean })[]
  readonly prefixes: (Usage & { prefix: string })[]
  /** `key` and `ttlMs` are absent in a namespace that is not exposed, and `ttlMs` for a key without a TTL. */
  readonly largest: (Pick<NativeUsage, 'namespace' | 'key' | 'bytes'> & { ttlMs?: number })[]
  /** Whether there were too many prefixes to count all, so that their figures are lower bounds. */
  readonly approximate: boolean
  /** The caches of this process, which are not part of the shared state. */
  readonly caches: { name: string; entries: number; bytes: number }[]
  /** The resident memory of the whole process. */
  readonly processBytes: number
}

let runningScans = 0

/** Scans the store in short steps. Resolves with undefined if the client disconnects first. */
async function scan(
  { cluster, response }: RouteCall,
  within: string,
  visible: string[],
  limit: number,
): Promise<ScannedUsage | undefined> {
  if (runningScans >= SCANS_MAX)
    throw new HttpError(503, `${SCANS_MAX} memory scans are already running`, { 'retry-after': '1' })
  const running = nativeOf(cluster).scanUsage(within, visible, limit)
  runningScans++
  try {
    while (!response.destroyed) {
      const pauseAt = performance.now() + TIME_SLICE_MS
      do {
        const result = callAddon(nativeOf(cluster), () => running.step())
        if (result !== null) return result
      } while (performance.now() < pauseAt)
      await nextTurn()
    }
    return undefined
  } finally {
    runningScans--
  }
}

function ttlOf(
  cluster: object,
  { namespace, key }: Pick<NativeUsage, 'namespace' | 'key'>,
): { ttlMs?: number } {
  if (key === undefined) return {}
  const full = namespace === undefined ? key : `${SPACES}${namespace}\0${key}`
  const ttlMs = callAddon(nativeOf(cluster), (native) => native.ttlMs(full)) ?? -1
  return ttlMs >= 0 && Number.isFinite(ttlMs) ? { ttlMs } : {}
}

const byBytes = (a: { bytes: number }, b: { bytes: number }): number => b.bytes - a.bytes

/** Lists the usage of all namespaces, and the largest prefixes and keys below the parameter `prefix`. */
export async function describeMemory(call: RouteCall): Promise<MemoryAnswer | undefined> {
  const { cluster, state, namespace, query } = call
  const limit = parseIntegerParameter(query, 'limit', 10, 1, LISTED_MAX)
  const within = hostOf(state).space + (query.get('prefix') ?? '')
  const exposed = [...exposedBy(cluster.state).namespaces.keys()]
  const visible = namespace !== undefined ? [namespace] : within === '' ? exposed : []
  const scanned = await scan(call, within, visible, limit)
  if (scanned === undefined) return undefined
  const usage = callAddon(nativeOf(cluster), (native) => native.usageByNamespace()).sort(byBytes)
  const sum = (field: 'keys' | 'tombstones' | 'bytes'): number => usage.reduce((n, one) => n + one[field], 0)
  const caches = Object.entries(cluster.metrics().caches).map(([name, { entries, ownBytes, copyBytes }]) => ({
    name,
    entries,
    bytes: ownBytes + copyBytes,
  }))
  return {
    total: { keys: sum('keys'), tombstones: sum('tombstones'), bytes: sum('bytes') },
    namespaces: usage.map((one) => ({
      ...one,
      exposed: one.namespace === undefined || exposed.includes(one.namespace),
    })),
    prefixes: scanned.prefixes.map(({ key = '', ...counts }) => ({ prefix: key, ...counts })),
    largest: scanned.largest.map(({ keys: _, tombstones: __, ...one }) => ({
      ...one,
      ...ttlOf(cluster, one),
    })),
    approximate: scanned.isApproximate,
    caches: caches.sort(byBytes),
    processBytes: process.memoryUsage.rss(),
  }
}
