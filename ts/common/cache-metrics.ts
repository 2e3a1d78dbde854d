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
  /** Times that a member waited on this one for a value that another member was loading. */
  waits: number
  /** Calls of `set`, `delete`, `deletePrefix`, `deleteTag` and `clear`. */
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
