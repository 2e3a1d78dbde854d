// Lists the holders of locks and the members that wait for them, also if their event loops are blocked.
import { attempt } from '../../common/errors.ts'
import { splitLockName } from '../../common/lock-names.ts'
import { countMalformed } from '../../common/malformed.ts'
import { isCount, isNumber, isString, listOf, optional, recordOf } from '../../common/shapes.ts'
import { type HeldLock, LEAD_SPACE } from '../../coordination/lock.ts'
import { internalsOf, roundTripsOf } from '../../internals.ts'
import { connectionless } from '../../messages/connectionless.ts'
import { LOCKS_TOPIC } from '../../messages/topic.ts'
import type { OperatedCluster } from '../operated.ts'
import { valueBytesMaxOf } from '../value-limit.ts'

/** Maximum held locks, and maximum waiting requests, in one member's answer. */
export const LISTED_LOCKS_MAX = 1_000
/** How long the native thread of a member on a LAN gets to list its locks. */
const NATIVE_TIMEOUT_MS = 2_000

/** A request for a lock that has not been granted yet. */
export interface AwaitedLock extends Pick<HeldLock, 'key' | 'namespace' | 'leads'> {
  readonly waitedMs: number
}

/**
 * The locks that a member holds and those that it waits for, oldest first. `more` and `moreWaiting` count
 * what did not fit the lists. A member that is stopping omits the waiting requests.
 */
export interface HeldLocks {
  readonly held: HeldLock[]
  readonly more: number
  readonly waiting?: AwaitedLock[]
  readonly moreWaiting?: number
}

/** The list of `crates/addon/src/lock_list.rs`. */
interface NativeList {
  readonly requests: { name: string; token?: number; ms: number }[]
  readonly held: number
  readonly waiting: number
}

const isNativeList = recordOf<NativeList>({
  requests: listOf(recordOf({ name: isString, token: optional(isNumber), ms: isNumber })),
  held: isCount,
  waiting: isCount,
})

function fromNativeList(list: NativeList): HeldLocks {
  const [held, waiting]: [HeldLock[], AwaitedLock[]] = [[], []]
  for (const { name, token, ms } of list.requests) {
    const { space, key } = splitLockName(name)
    const leads = space.startsWith(LEAD_SPACE)
    const namespace = leads ? space.slice(LEAD_SPACE.length) : space
    const lock = { key, ...(namespace === '' ? {} : { namespace }), leads }
    if (token === undefined) waiting.push({ ...lock, waitedMs: ms })
    else held.push({ ...lock, token, heldMs: ms })
  }
  const [more, moreWaiting] = [list.held - held.length, list.waiting - waiting.length]
  return { held, more: Math.max(0, more), waiting, moreWaiting: Math.max(0, moreWaiting) }
}

/**
 * Lists up to `max` of the locks that this member holds, and as many that it waits for. The lists are shortened
 * to fit in an answer.
 */
export function heldLocks(cluster: OperatedCluster, max: number): HeldLocks {
  const json = attempt(() => internalsOf(cluster).native?.listLocks(max))
  if (json === undefined) return { held: [], more: 0 }
  const locks = fromNativeList(JSON.parse(json) as NativeList)
  const fits = Buffer.byteLength(JSON.stringify(locks)) <= valueBytesMaxOf(cluster)
  return fits || max === 0 ? locks : heldLocks(cluster, Math.floor(max * 0.75))
}

/** Requests the locks of a member from its native thread. Resolves with undefined if that does not answer. */
export async function requestLocksNatively(
  cluster: OperatedCluster,
  member: string,
  max: number,
): Promise<HeldLocks | undefined> {
  // Avoid the message stream, which the member's blocked event loop would have to read.
  const options = connectionless({ timeoutMs: Math.ceil(roundTripsOf(cluster).timeoutMs(NATIVE_TIMEOUT_MS)) })
  const list: unknown = await cluster.request(member, LOCKS_TOPIC, max, options).catch(() => undefined)
  if (isNativeList(list)) return fromNativeList(list)
  if (list !== undefined) countMalformed(cluster)
  return undefined
}
