import type { WaitOptions } from '../../common/wait.ts'

/**
 * Options of `claim`.
 *
 * A claim's key has 1 to 256 bytes. The key, four member names and about 150 more bytes must fit in
 * `limits.valueBytesMax`, or the call rejects with `ERR_HEARSAY_VALUE`.
 */
export interface ClaimOptions extends WaitOptions {
  /**
   * How long further claims of the key fail, in milliseconds: 1 to 31,536,000,000,000. Default 3,600,000.
   *
   * After a very short TTL, the next claim can take a second.
   */
  ttlMs?: number | undefined
  /**
   * Replaces the quorum: how many members, including this one, must be reachable and know of the claim;
   * otherwise it resolves to `false`. Each side of a partition with that many members can grant the key.
   * Default: the claim needs the quorum of the locks.
   *
   * Use the same setting for all claims of a key.
   */
  minMembers?: number | undefined
  /** Timeout in milliseconds. Default 30,000. */
  timeoutMs?: number | undefined
}
