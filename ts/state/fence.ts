import { HearsayError } from '../common/errors.ts'

/** A lock that fences a write: the object that `lock` or `lead` passed to your code. */
export interface Fence {
  /** The name of the lock. */
  readonly key: string
  /** Its fencing token. */
  readonly token: number
}

/** Options of `state.delete`, which `set` and `update` also accept. */
export interface FenceOptions {
  /**
   * Fences the write with a lock that this member holds.
   *
   * If the lock was lost or released, nothing is written and the call fails with `ERR_HEARSAY_LOCK_LOST`. The
   * check and the write are atomic, so a pause between them does no harm.
   *
   * @example
   * ```ts
   * await cluster.lock('import', (lock) => cluster.state.update('cursor', (n = 0) => n + 100, { lock }))
   * ```
   */
  lock?: Fence | undefined
}

/** @internal The validated `lock` option of a write: the lock's name and its request id in the addon. */
export interface CheckedFence {
  key: string
  request: number
}

/** @internal Throws the error of a write whose lock is no longer held. */
export function throwFenceLost(key: string, fence: CheckedFence): never {
  const text = `'${key}' was not written: the lock '${fence.key}' is no longer held`
  throw new HearsayError('ERR_HEARSAY_LOCK_LOST', text)
}
