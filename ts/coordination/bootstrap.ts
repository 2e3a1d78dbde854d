import { attempt, callAddon } from '../common/errors.ts'
import { checkWait, type WaitOptions } from '../common/wait.ts'
import type { NativeCluster } from '../native.ts'
import type { Locks } from './lock.ts'

/** Default of `timeoutMs`. */
const DEFAULT_TIMEOUT_MS = 30_000
/**
 * Namespace of the dummy lock that `bootstrapLocks` requests, because a lock request triggers the bootstrap.
 */
const BOOTSTRAP_SPACE = '\0bootstrap'

/** @internal Resolves once locks can be granted, by taking and releasing the dummy lock. */
export async function awaitGrant(locks: Locks, timeoutMs: number, signal?: AbortSignal): Promise<void> {
  const wait = signal === undefined ? { timeoutMs } : { timeoutMs, signal }
  const held = await locks.acquire(BOOTSTRAP_SPACE, 'bootstrap', wait)
  await held.release()
}

/** The number of `bootstrapLocks` calls in progress on each member. The last one to finish revokes the permission. */
const pendingCalls = new WeakMap<Locks, number>()

function countCalls(locks: Locks, change: number): number {
  const count = (pendingCalls.get(locks) ?? 0) + change
  pendingCalls.set(locks, count)
  return count
}

/** @internal See `Cluster.bootstrapLocks`. */
export async function bootstrapLocks(
  native: () => NativeCluster,
  locks: Locks,
  options: WaitOptions | undefined,
): Promise<boolean> {
  const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checkWait(options, 'bootstrapLocks')
  const permit = (ms: number): boolean => callAddon(native(), (addon) => addon.permitBootstrap(ms))
  countCalls(locks, 1)
  try {
    // The permission must outlast the call. Otherwise a timeout would name the missing permission as its cause.
    if (!permit(Number.MAX_SAFE_INTEGER)) return false
    await awaitGrant(locks, timeoutMs, signal)
    return true
  } finally {
    if (countCalls(locks, -1) === 0) attempt(() => permit(0))
  }
}
