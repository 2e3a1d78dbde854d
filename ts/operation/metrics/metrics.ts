import type { Counters } from '../../addon/counters.ts'
import type { CacheMetrics } from '../../common/cache-metrics.ts'
import type { LockMetrics } from '../../coordination/observer.ts'
import type { ProblemCode } from '../../health/health.ts'

/** A snapshot of counters and gauges, grouped by component. All values are finite numbers. */
export interface Metrics extends LockMetrics {
  /** The number of members in each status, including this one. */
  members: Counters['members']
  /** Datagrams and stream frames. Byte counts include encryption, but not IP and UDP headers. */
  traffic: Counters['traffic']
  /** Protocol messages sent, by kind. One datagram can hold several. */
  messagesSent: Record<string, number>
  /** Protocol messages received, by kind. */
  messagesReceived: Record<string, number>
  /** Packets and records dropped, by cause. */
  dropped: Counters['dropped'] & Record<string, number>
  /** Failure detection and membership changes. */
  detector: Counters['detector'] & Record<string, number>
  /** Gossip of updates. */
  rumors: Counters['rumors'] & Record<string, number>
  /** Anti-entropy sessions, in which two members compare and repair their replicas. */
  antiEntropy: Counters['antiEntropy'] & Record<string, number>
  /** Joins of this member, and of other members through it. */
  join: Counters['join'] & Record<string, number>
  /** Bulk transfers over TCP: large records, and the initial sync of new members. */
  transfer: Counters['transfer'] & Record<string, number>
  /** Broadcasts, requests, queries, answers and direct messages. */
  talk: Counters['talk'] & Record<string, number>
  /** The TCP streams that carry broadcasts and requests, including their current backlog. */
  messages: Counters['messages'] & Record<string, number>
  /** The size of the shared state. */
  store: Counters['store']
  /**
   * The size of the 64 largest namespaces, by name. The empty name stands for `cluster.state`, and
   * `hearsay/other` for the sum of the remaining namespaces.
   */
  namespaces: Record<string, { keys: number; tombstones: number; bytes: number }>
  /** Writes to disk. */
  storage: Counters['storage']
  /** This machine's clock skew. */
  clock: Counters['clock']
  /** Socket traffic, errors and buffer sizes. */
  socket: Counters['socket'] & Record<string, number>
  /** Events that are queued for JavaScript, and events dropped because it was too slow. */
  events: { waiting: number; dropped: number }
  /**
   * Total milliseconds for which the event loop was blocked since the first start in this thread. Blocks up
   * to 100 ms are not counted.
   */
  js: { blockedMs: number }
  /** The caches of `hearsay/cache` in this process, by name. */
  caches: Record<string, CacheMetrics>
  /**
   * Errors thrown by leader tasks (by task name) and by responders (by topic).
   *
   * Beyond 256 names, the least recently failed are counted under the empty name.
   */
  failures: { leader: Record<string, number>; responder: Record<string, number> }
  /**
   * Messages, requests, answers and state values from other members that an integration dropped as invalid,
   * by namespace.
   *
   * A state value counts each time it is read.
   */
  malformed: Record<string, number>
  /**
   * Times that a feature gave up on another member and continued with a weaker result, by feature
   * (docs/production/health.md#degraded-features).
   */
  fallbacks: Record<string, number>
  /**
   * Received trace contexts dropped as `malformed`, and outgoing ones that were trimmed or omitted as
   * `oversized` (over 16 KiB).
   */
  tracing: { malformed: number; oversized: number }
  /** 1 if this member is healthy, otherwise 0. `health()` has the reasons. */
  healthy: number
  /** The number of current problems in `health()`, including warnings, for every problem code. */
  problems: Record<ProblemCode, number>
}
