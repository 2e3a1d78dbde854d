import type { Cluster } from '../cluster.ts'
import type { WaitOptions } from '../common/wait.ts'

/** A `Cluster` with any schema, reduced to the method that counters use. */
export type CountersCluster = Pick<Cluster, 'namespace'>

/** Options of `counters`. Set the same on all members. */
export interface CountersOptions {
  /**
   * Lets this member's HTTP API and the command line read the sums. Default: unchanged, and initially hidden.
   */
  expose?: boolean | undefined
  /**
   * Removes a counter after this many milliseconds without an addition. Removal can take up to two days
   * longer. Default: no expiry.
   *
   * During a partition, the side with the quorum does not see the other side's additions, and can remove a
   * counter that is in use there. Only those additions then remain.
   */
  ttlMs?: number | undefined
}

/** A named set of counters. A key is a string of 1 to 256 bytes without U+0000. */
export interface Counters {
  /**
   * Adds a safe integer (default 1) to a counter, without waiting.
   *
   * This member sees it immediately, and the others after about 100 ms.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` or `ERR_HEARSAY_KEY` for an invalid argument, `ERR_HEARSAY_BUSY` if
   * 100,000 other counters have unwritten additions, or `ERR_HEARSAY_STOPPED`. The addition is then not
   * counted.
   * @example
   * ```ts
   * views.add('page/42')
   * ```
   */
  add(key: string, amount?: number): void
  /**
   * Returns the counter's sum from the local replica, or 0 for an unknown key. A sum beyond 2^53 is rounded.
   *
   * @throws `ERR_HEARSAY_KEY` or `ERR_HEARSAY_STOPPED`.
   */
  get(key: string): number
  /**
   * Lists the counters that are not 0, sorted by key.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` or `ERR_HEARSAY_STOPPED`.
   */
  entries(options?: { prefix?: string | undefined }): [key: string, sum: number][]
  /**
   * Resets a counter by subtracting all additions that this member knows of, and resolves with the amount
   * that it subtracted.
   *
   * Every addition is either in that amount or stays in the counter, also if several members call `delete`
   * concurrently. It needs a quorum. `timeoutMs` is 30,000 by default.
   *
   * Call it only after `cluster.ready()`, or it can bring back additions that were already deleted.
   * Concurrent calls can resolve with a negative amount.
   *
   * @throws The errors of `state.update`. A retry is safe, but if `mayHaveRun` is true, the failed call may
   * have subtracted an amount that no call returns.
   * @example
   * ```ts
   * const viewsSinceLastReport = await views.delete('page/42')
   * ```
   */
  delete(key: string, options?: WaitOptions): Promise<number>
  /**
   * Writes this member's pending additions to the shared state immediately, instead of within 100 ms.
   *
   * It does not wait for replication. To wait for the disk, then await `cluster.state.flush()`.
   *
   * It blocks the event loop until all changed counters are written.
   *
   * @throws `ERR_HEARSAY_QUOTA` or `ERR_HEARSAY_STORE_FULL` if some additions do not fit. They stay buffered
   * and are retried, so do not add them again. Also `ERR_HEARSAY_STOPPED`.
   */
  flush(): void
}
