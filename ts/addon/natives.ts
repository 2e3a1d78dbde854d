import { show } from '../common/check.ts'
import { attempt, HearsayError } from '../common/errors.ts'
import { findInternals } from '../internals.ts'
import type { NativeCluster } from '../native.ts'

/**
 * Returns a cluster's handle in the addon. Undefined if the cluster has stopped, or if the argument is not a
 * cluster.
 */
const findNative = (cluster: object): NativeCluster | undefined => findInternals(cluster)?.native

/** Whether this cluster has started and has not stopped. */
export function isRunning(cluster: object): boolean {
  return findNative(cluster) !== undefined
}

/**
 * Returns a cluster's live members in the addon's binary encoding, so that callers can detect a change by
 * comparing bytes. Undefined if the cluster has stopped.
 */
export function packedMembers(cluster: object): Buffer | undefined {
  return attempt(() => findNative(cluster)?.members())
}

/** Whether a member that was declared dead may still be running. False if the cluster has stopped. */
export function mayBePaused(cluster: object, name: string): boolean {
  return attempt(() => findNative(cluster)?.mayBePaused(name)) ?? false
}

/**
 * Runs synchronous writes that must succeed even if a namespace has reached its quota, such as recording a
 * logout. The written entries still count towards the quota.
 */
export function writeIgnoringQuotas<T>(cluster: object, write: () => T): T {
  return withoutQuotas(findNative(cluster), write)
}

/**
 * Runs synchronous writes without enforcing namespace quotas, given the addon's handle instead of a cluster.
 */
export function withoutQuotas<T>(native: NativeCluster | undefined, write: () => T): T {
  attempt(() => native?.waiveQuotas(true))
  try {
    return write()
  } finally {
    attempt(() => native?.waiveQuotas(false))
  }
}

/**
 * Exempts one key from its namespace's quota until the asynchronous `write` has settled. `fullKey` includes
 * the namespace's key prefix.
 */
export async function writeKeyIgnoringQuota<T>(
  cluster: object,
  fullKey: string,
  write: () => Promise<T>,
): Promise<T> {
  const native = findNative(cluster)
  attempt(() => native?.waiveQuotaOf(fullKey, true))
  try {
    return await write()
  } finally {
    attempt(() => native?.waiveQuotaOf(fullKey, false))
  }
}

/**
 * Makes this member forget a namespace's expired or deleted TTL values sooner: their tombstones last about as
 * long as the TTL, instead of a day (`S10`). Does nothing if the cluster has stopped.
 */
export function shortenTombstones(cluster: object, namespace: string): void {
  attempt(() => findNative(cluster)?.shortenTombstones(namespace))
}

/** The addon's handle of a running cluster. Throws `ERR_HEARSAY_ARGUMENT` for any other value. */
export function nativeOf(cluster: object): NativeCluster {
  const native = findNative(cluster)
  if (native === undefined)
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', `not a running cluster: ${show(cluster)}`)
  return native
}
