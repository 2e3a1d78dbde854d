import { attempt, callAddon } from '../common/errors.js'
import { checkWait, type WaitOptions } from '../common/wait.js'
import type { NativeCluster } from '../native.js'
import type { Locks } from './lock.js'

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

/** @internal See `Cluster.bootstrapLocks`. */
export async function bootstrapLocks(
  native: () => NativeCluster,
  locks: Locks,
  options: WaitOptions | undefined,
): Promise<boolean> {
  const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checkWait(options, 'bootstrapLocks')
  const permit = (ms: number): boolean => callAddon(native(), (addon) => addon.permitBootstrap(ms))
  try {
    if (!permit(timeoutMs)) return false
    await awaitGrant(locks, timeoutMs, signal)
    return true
  } finally {
    attempt(() => permit(0))
  }
}
