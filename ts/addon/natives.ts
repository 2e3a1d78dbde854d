import { show } from '../common/check.js'
import { attempt, HearsayError } from '../common/errors.js'
import { findInternals } from '../internals.js'
import type { NativeCluster } from '../native.js'

/** The addon's handle of a cluster; undefined once it has stopped, and for any other value. */
const findNative = (cluster: object): NativeCluster | undefined => findInternals(cluster)?.native

/** Whether this cluster has started and not ended. */
export function isRunning(cluster: object): boolean {
  return findNative(cluster) !== undefined
}

/** The live members of a cluster as the addon packs them: equal bytes mean equal members. Undefined unless the cluster runs. */
export function packedMembers(cluster: object): Buffer | undefined {
  return attempt(() => findNative(cluster)?.members())
}

/** Runs synchronous writes that no quota may reject, such as the record of a logout. They still count towards the quota. */
export function beyondQuota<T>(cluster: object, write: () => T): T {
  return withoutQuotas(findNative(cluster), write)
}

/** As {@link beyondQuota}, for a caller that has the addon's object. */
export function withoutQuotas<T>(native: NativeCluster | undefined, write: () => T): T {
  attempt(() => native?.waiveQuotas(true))
  try {
    return write()
  } finally {
    attempt(() => native?.waiveQuotas(false))
  }
}

/** As {@link beyondQuota}, for an asynchronous write of one key. `fullKey` includes the prefix of its namespace. */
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
 * Lets this member's writes with a TTL in a namespace, and its deletes of such values, leave tombstones that last about as long as the TTL
 * instead of a day (`S10`). Does nothing if the cluster has stopped.
 */
export function shortenTombstones(cluster: object, namespace: string): void {
  attempt(() => findNative(cluster)?.shortenTombstones(namespace))
}

/** The addon's object of a running cluster, for fault injection. Throws `ERR_HEARSAY_ARGUMENT` for anything else. */
export function nativeOf(cluster: object): NativeCluster {
  const native = findNative(cluster)
  if (native === undefined)
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', `not a running cluster: ${show(cluster)}`)
  return native
}
