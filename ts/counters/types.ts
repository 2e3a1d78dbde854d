import type { Cluster } from '../cluster.js'
import type { WaitOptions } from '../common/wait.js'

/** A cluster of any schema, as far as counters need it. */
export type CountersCluster = Pick<Cluster, 'namespace'>

/** Options of `counters`. Set the same on all members. */
export interface CountersOptions {
  /**
   * A counter is removed when nothing was added to it for this time, in milliseconds. It is a minimum: the removal can take up to two days
   * longer. Default: counters stay until they are deleted.
   */
  ttlMs?: number | undefined
}

/** A named set of counters. A key is a string of 1 to 256 bytes without U+0000. */
export interface Counters {
  /**
   * Adds a safe integer to a counter, 1 by default, without waiting. This member sees it immediately, and the others after about 100 ms.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` or `ERR_HEARSAY_KEY` for a wrong argument, `ERR_HEARSAY_BUSY` if additions to 100,000 other counters cannot
   * be written, and `ERR_HEARSAY_STOPPED` after the member has stopped. The addition does not count then.
   * @example
   * views.add('page/42')
   */
  add(key: string, amount?: number): void
  /**
   * The sum as far as this member knows it; 0 for an unknown key. A sum beyond 2^53 is rounded.
   *
   * @throws `ERR_HEARSAY_KEY`, `ERR_HEARSAY_STOPPED`.
   */
  get(key: string): number
  /**
   * The counters that are not 0, sorted by key.
   *
   * @throws `ERR_HEARSAY_ARGUMENT`, `ERR_HEARSAY_STOPPED`.
   */
  entries(options?: { prefix?: string | undefined }): [key: string, sum: number][]
  /**
   * Resets a counter by subtracting all additions that this member knows of. Needs a quorum. `timeoutMs` is 30,000 by default.
   *
   * @throws As `state.update`. It is safe to retry.
   */
  delete(key: string, options?: WaitOptions): Promise<void>
}
