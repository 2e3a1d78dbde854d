// Confirms that restored entries have reached the other members and their disks.

import { callAddon } from '../../common/errors.ts'
import { isAlone } from '../../common/member.ts'
import type { StateHost } from '../../state/state.ts'
import type { OperatedCluster } from '../operated.ts'
import { FLUSH_TIMEOUT_MS } from '../operator/flush.ts'
import { queryAllMembers } from '../operator/query.ts'
import type { RestoreAnswer } from './backup-format.ts'

/** A restore uses only a small part of the member's capacity for `spread`, in keys and in acknowledgements. */
const AWAITED_KEYS_MAX = 256
const AWAITED_ACKS_MAX = 65_536
/** The slowest replication that the timeout allows for, in bytes per millisecond. */
const REPLICATION_RATE_MIN = 100

/**
 * Waits until all live members have these keys, whose values total `bytes`. Returns the reason if they do not.
 * Each key needs its own confirmation, because keys can arrive in any order.
 */
export async function confirmReplicated(
  cluster: OperatedCluster,
  host: StateHost,
  keys: readonly string[],
  bytes: number,
): Promise<string[]> {
  if (isAlone(cluster)) return []
  const timeoutMs = callAddon(host.native(), (n) => n.detectionMs()) + Math.ceil(bytes / REPLICATION_RATE_MIN)
  const step = Math.min(AWAITED_KEYS_MAX, Math.ceil(AWAITED_ACKS_MAX / cluster.size))
  for (let at = 0; at < keys.length; at += step) {
    // An entry can be purged during the earlier waits.
    const waits = keys
      .slice(at, at + step)
      .filter((key) => callAddon(host.native(), (n) => n.storedBytes(key)) !== null)
      .map((key) => host.durability.acknowledgements(key, timeoutMs))
    const failed = (await Promise.all(waits)).find(({ count, of }) => count < of)
    if (failed !== undefined)
      return [`no acknowledgement from ${failed.missing.join(', ') || 'some members'} within ${timeoutMs} ms`]
  }
  return []
}

/** Has every live member with `storage` write its state to disk. */
export async function confirmFlushed(
  cluster: OperatedCluster,
): Promise<Pick<RestoreAnswer, 'warnings' | 'unconfirmed'>> {
  const [warnings, unconfirmed]: [string[], string[]] = [[], []]
  let isOnDisk = false
  for await (const answer of queryAllMembers(cluster, { ask: 'flush' }, 2 * FLUSH_TIMEOUT_MS)) {
    if ('value' in answer) isOnDisk ||= answer.value.onDisk
    // A member that has left or died meanwhile needs no copy.
    else if (cluster.members().some(({ name }) => name === answer.from))
      unconfirmed.push(`${answer.from} ${answer.problem}`)
  }
  if (!isOnDisk && isAlone(cluster))
    warnings.push(
      `the only copy is in the memory of ${cluster.self.name}: keep that member running until other members are ready`,
    )
  return { warnings, unconfirmed }
}
