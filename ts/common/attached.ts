import { EventEmitter } from 'node:events'
import { getOrMake } from './maps.js'
import { perProcess } from './per-process.js'

/** Counters and gauges of one cache in this process. */
export interface CacheMetrics {
  /** Reads served from local memory. */
  memory: number
  /** Reads served by the member that owns the key. */
  owner: number
  /** Reads served with a value older than its `ttlMs`. */
  stale: number
  /** Reads that found no value. */
  missing: number
  /** Calls of `load`. */
  loads: number
  /** Calls of `load` that threw or timed out. */
  loadErrors: number
  /** Total duration of all calls of `load`, in milliseconds. */
  loadMs: number
  /** Times that a member waited here for another member's load. */
  waits: number
  /** Calls of `set`, `delete`, `deleteTag` and `clear`. */
  deletes: number
  /** Values that were discarded because their key was invalidated while they were loading or in transit. */
  refusedFills: number
  /** Values evicted to stay within `maxBytes`. */
  evicted: number
  /** Values currently cached. */
  entries: number
  /** Bytes of values that this member owns. */
  ownBytes: number
  /** Bytes of local copies of values that other members own. */
  copyBytes: number
}

/** @internal A cache of `hearsay/cache`, as its cluster sees it. The main entry does not load the code of caches. */
export interface Attached {
  readonly name: string
  metrics(): CacheMetrics
  /** Gives values that only this member has to others before it leaves, for `timeoutMs` at most. Never rejects. */
  handOver(timeoutMs: number): Promise<void>
  /** As `handOver`, while the process exits and promises settle no more: the values are sent, and nobody waits for an answer. */
  handOverNow?(timeoutMs: number): void
  /** Called when the cluster has ended. */
  close(): void
}

const attached = perProcess('attached', () => new WeakMap<object, Map<string, Attached>>())

/** @internal Adds a cache to a cluster until the returned function is called. Names are unique in a cluster. */
export function attach(cluster: object, part: Attached): () => void {
  const parts = getOrMake(attached, cluster, () => new Map<string, Attached>())
  parts.set(part.name, part)
  expectListeners(cluster, 1)
  return () => {
    if (parts.delete(part.name)) expectListeners(cluster, -1)
  }
}

/** Raises the limit from which on Node.js takes the listeners of an event for a leak, because each cache listens to its cluster. */
function expectListeners(cluster: object, more: number): void {
  if (!(cluster instanceof EventEmitter)) return
  const limit = cluster.getMaxListeners()
  // 0 means any number.
  if (limit > 0) cluster.setMaxListeners(limit + more)
}

/** @internal The caches of a cluster. */
export const attachedTo = (cluster: object): Attached[] => [...(attached.get(cluster)?.values() ?? [])]

/** Hands something over to other members before this one leaves, for `timeoutMs` at most. Never rejects. */
type HandOver = (timeoutMs: number) => Promise<void>

const leavers = perProcess('leavers', () => new WeakMap<object, HandOver[]>())

/** @internal Has `leave` call a function first. */
export function beforeLeaving(cluster: object, handOver: HandOver): void {
  getOrMake(leavers, cluster, () => []).push(handOver)
}

/** @internal What `leave` has to call before the member leaves: for its caches, and for what {@link beforeLeaving} has added. */
export const handOversOf = (cluster: object): HandOver[] => [
  ...attachedTo(cluster).map((part) => part.handOver.bind(part)),
  ...(leavers.get(cluster) ?? []),
]
