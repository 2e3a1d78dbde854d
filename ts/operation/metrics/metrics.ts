import type { Counters } from '../../addon/counters.js'
import type { CacheMetrics } from '../../common/attached.js'
import type { LockMetrics } from '../../coordination/observer.js'

/** A snapshot of counters and gauges: plain finite numbers, grouped by part. */
export interface Metrics extends LockMetrics {
  /** Members by liveness, self included. */
  members: Counters['members']
  /** Datagrams and frames of streams. Their bytes include encryption, but not the headers of IP and UDP. */
  traffic: Counters['traffic']
  /** Messages of the protocol that were sent, by kind; a datagram holds one or more. */
  messagesSent: Record<string, number>
  /** Messages of the protocol that were received, by kind. */
  messagesReceived: Record<string, number>
  /** Packets and records dropped, by cause. */
  dropped: Counters['dropped'] & Record<string, number>
  /** The failure detector, and what became of members. */
  detector: Counters['detector'] & Record<string, number>
  /** Updates that members pass on to each other: sent, asked for, new and known. */
  rumors: Counters['rumors'] & Record<string, number>
  /** Sessions in which two members compared their replicas, and what they exchanged. */
  antiEntropy: Counters['antiEntropy'] & Record<string, number>
  /** Joins of this member, and of others through it. */
  join: Counters['join'] & Record<string, number>
  /** Transfers over streams: large records, and the complete lists that new members get. */
  transfer: Counters['transfer'] & Record<string, number>
  /** Broadcasts, requests, queries, answers and direct messages. */
  talk: Counters['talk'] & Record<string, number>
  /** The streams by which members get broadcasts: what was sent, skipped, passed on and repeated, and what waits now. */
  messages: Counters['messages'] & Record<string, number>
  /** The shared state. */
  store: Counters['store']
  /** The store on disk. */
  storage: Counters['storage']
  /** The clock of this machine. */
  clock: Counters['clock']
  /** What passed through the sockets, with their errors and buffers. */
  socket: Counters['socket'] & Record<string, number>
  /** Events for JavaScript: how many wait now, and how many were dropped because it was too slow. */
  events: { waiting: number; dropped: number }
  /** Milliseconds for which JavaScript was blocked since the first start in this thread. Blocks of up to 100 ms do not count. */
  js: { blockedMs: number }
  /** The caches of `hearsay/cache` in this process, by name. */
  caches: Record<string, CacheMetrics>
  /**
   * How often the work of leaders has thrown, by the name of the task, and how often responders have, by topic. After 256 names the one that
   * failed longest ago is counted under the empty name.
   */
  failures: { leader: Record<string, number>; responder: Record<string, number> }
  /**
   * Messages, requests, answers and state values of other members that hearsay dropped because they failed validation, by the namespace of
   * the integration. A state value counts each time it is read.
   */
  malformed: Record<string, number>
  /** Trace contexts that arrived malformed and were dropped, and own ones that lost their baggage or were left out because they were over 1 KiB. */
  tracing: { malformed: number; oversized: number }
  /** 1 if no problem hinders this member, else 0; `health()` has the reasons. */
  healthy: number
}
