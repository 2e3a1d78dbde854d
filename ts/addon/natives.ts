import { show } from '../common/check.js'
import { attempt, HearsayError } from '../common/errors.js'
import { findInternals } from '../internals.js'
import type { NativeCluster } from '../native.js'

/** The addon's handle of a cluster; undefined once it has stopped, and for any other value. */
const findNative = (cluster: object): NativeCluster | undefined => findInternals(cluster)?.native

/** Whether this cluster has started and has not stopped. */
export function isRunning(cluster: object): boolean {
  return findNative(cluster) !== undefined
}

/**
 * A cluster's live members in the addon's packed form, where equal bytes mean equal lists. Undefined if it
 * has stopped.
 */
export function packedMembers(cluster: object): Buffer | undefined {
  return attempt(() => findNative(cluster)?.members())
}

/**
 * Runs synchronous writes that no quota may reject, such as the record of a logout. They still count towards
 * the quota.
 */
export function beyondQuota<T>(cluster: object, write: () => T): T {
  return withoutQuotas(findNative(cluster), write)
}

/** As {@link beyondQuota}, for a caller that has the addon's handle. */
export function withoutQuotas<T>(native: NativeCluster | undefined, write: () => T): T {
  attempt(() => native?.waiveQuotas(true))
  try {
    return write()
  } finally {
    attempt(() => native?.waiveQuotas(false))
  }
}

/**
 * As {@link beyondQuota}, for an asynchronous write of one key. `fullKey` includes the prefix of its
 * namespace.
 */
export async function keyBeyondQuota<T>(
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
 * Shortens the tombstones of this member's TTL values in a namespace, whether expired or deleted: they last
 * about as long as the TTL instead of a day (`S10`). Does nothing if the cluster has stopped.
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
