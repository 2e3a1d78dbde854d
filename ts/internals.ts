import type { Finding } from './addon/reader.js'
import type { CacheMetrics } from './common/cache-metrics.js'
import { HearsayError } from './common/errors.js'
import type { Log } from './common/log.js'
import { getOrMake } from './common/maps.js'
import { perProcess } from './common/per-process.js'
import type { Telemetry } from './common/telemetry.js'
import type { Locks } from './coordination/lock.js'
import type { UnprotectedHandlers } from './health/unprotected.js'
import type { NativeCluster } from './native.js'
import type { Keyring } from './operation/operator/keyring.js'

/**
 * The internal interface of one cluster: what other modules need beyond its public methods.
 *
 * These are not private fields of `Cluster`, because a framework can bundle several copies of hearsay that share one cluster, and one copy cannot read the private fields of another.
 */
export interface ClusterInternals {
  // Set when the cluster is constructed.

  /** The addon's handle. Cleared when the member has stopped. */
  native?: NativeCluster | undefined
  log?: Log
  telemetry?: Telemetry
  locks?: Locks
  keyring?: Keyring
  /** The option `limits.valueBytesMax`. */
  valueBytesMax?: number | undefined

  // Registered by caches, counters, integrations and HTTP handlers.

  /** The open caches, by name. */
  readonly caches: Map<string, Attached>
  /** Callbacks that `leave` awaits before the member leaves. */
  readonly handOvers: HandOver[]
  readonly writeBuffers: WriteBuffer[]
  readonly healthProbes: Probe[]
  /** Counters that integrations add to `metrics().dropped`, by cause. */
  readonly dropped: Record<string, number>
  unprotectedHandlers?: UnprotectedHandlers

  // Operations that all callers share.

  /** The first call of `shutdown`. */
  shutdown?: Promise<void>
  /** The integrations' wait for the initial state transfer; null once it is over. */
  syncWait?: Promise<void> | null
}

/** A cache of `hearsay/cache`, as its cluster sees it. The main entry does not load the code of caches. */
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

/** Hands something over to other members before this one leaves, for `timeoutMs` at most. Never rejects. */
export type HandOver = (timeoutMs: number) => Promise<void>

/** A module that batches its writes to the shared state, and caches what it reads there. */
export interface WriteBuffer {
  /** Writes everything that is buffered. Throws as `state.set`, and keeps what it could not write. */
  flush(): void
  /** Makes the next reads use the local replica, which can be ahead of the module's watcher. */
  dropCache(): void
}

/** Returns the current problem of an integration, if it has one. */
export type Probe = () => Pick<Finding, 'code' | 'detail' | 'facts'> | undefined

const records = perProcess('cluster internals', () => new WeakMap<object, ClusterInternals>())

/** Returns the record of a cluster, and creates it at the first call. */
export function internalsOf(cluster: object): ClusterInternals {
  return getOrMake(records, cluster, () => ({
    caches: new Map(),
    handOvers: [],
    writeBuffers: [],
    healthProbes: [],
    dropped: {},
  }))
}

/** Returns the record without creating one. Use it for an argument that may not be a cluster. */
export function findInternals(cluster: object): ClusterInternals | undefined {
  return records.get(cluster)
}

/** The keys of a cluster. */
export function keyringOf(cluster: object): Keyring {
  const keyring = findInternals(cluster)?.keyring
  if (keyring === undefined) throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'not a running cluster')
  return keyring
}
