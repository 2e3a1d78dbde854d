import { HearsayError } from '../../common/errors.ts'
import { keyringOf } from '../../internals.ts'
import { OPERATOR_TOPIC } from '../../messages/topic.ts'
import type { OperatedCluster } from '../operated.ts'
import { unreplacedDeadMembers } from './dead-members.ts'
import { installProof, keyId } from './key-id.ts'
import { queryAllMembers } from './query.ts'
import { installKey } from './serve.ts'
import type { OperatorRequest } from './shapes.ts'

/** How long each member has to answer a query about its encryption keys, or to acknowledge a new key. */
const QUERY_TIMEOUT_MS = 5_000
/** Maximum members to which a new key is sent concurrently. */
const CONCURRENT_SENDS_MAX = 64

/** An encryption key, and how many members have it and encrypt with it. */
export interface KeyInUse {
  /** The key's fingerprint, as `keyId` computes it. */
  readonly id: string
  /** How many members have the key. */
  readonly members: number
  /** How many members encrypt with the key. */
  readonly sealing: number
}

/** The result of listing or changing the encryption keys on all members. */
export interface ClusterKeysResult {
  /** Whether every live member has answered and has made the change. */
  readonly complete: boolean
  /** The number of live members. */
  readonly of: number
  readonly keys: readonly KeyInUse[]
  /**
   * The members on which the change is not confirmed, each with the reason: it did not answer, did not apply
   * the change, or would lose the change in a restart.
   */
  readonly missing: readonly { readonly name: string; readonly reason: string }[]
  /** Dead members, if any. They could not be reached, so they will have their old keys if they return. */
  readonly dead?: readonly string[]
}

/** A change to apply to the keys of all members. */
export type KeyChange =
  | { readonly change: 'install'; readonly key: Uint8Array }
  | { readonly change: 'use' | 'remove'; readonly id: string; readonly force?: boolean | undefined }

/**
 * Sends a request about encryption keys to all members, and summarizes the keys that they have afterwards. A
 * member whose keys fail `hasChanged` is listed in `missing`, with `reason`.
 */
async function queryKeys(
  cluster: OperatedCluster,
  request: Extract<OperatorRequest, { ask: 'keys' }>,
  hasChanged: (keys: readonly string[]) => boolean,
  reason: string,
): Promise<ClusterKeysResult> {
  const uses = new Map<string, { members: number; sealing: number }>()
  const missing: { name: string; reason: string }[] = []
  let of = 0
  for await (const { from: name, ...answer } of queryAllMembers(cluster, request, QUERY_TIMEOUT_MS)) {
    of++
    const { keys, unsaved } = 'value' in answer ? answer.value : { keys: [] }
    if ('problem' in answer) missing.push({ name, reason: answer.problem })
    else if (!hasChanged(keys)) missing.push({ name, reason })
    else if (unsaved !== undefined)
      missing.push({ name, reason: `would restart with other keys: ${unsaved}` })
    // Remove duplicates, because a member can have the same key twice in its list.
    for (const id of new Set(keys)) {
      const use = uses.get(id) ?? { members: 0, sealing: 0 }
      uses.set(id, { members: use.members + 1, sealing: use.sealing + (id === keys[0] ? 1 : 0) })
    }
  }
  const dead = unreplacedDeadMembers(cluster)
  return {
    complete: missing.length === 0,
    of,
    keys: [...uses].map(([id, use]) => ({ id, ...use })).sort((a, b) => b.sealing - a.sealing),
    missing: missing.sort((a, b) => (a.name < b.name ? -1 : 1)),
    ...(dead.length === 0 ? {} : { dead }),
  }
}

/** Queries all members for their keys. */
export function listKeys(cluster: OperatedCluster): Promise<ClusterKeysResult> {
  return queryKeys(cluster, { ask: 'keys' }, () => true, '')
}

/**
 * Applies one step of an encryption key rotation on all members. The steps are: install the new key, encrypt
 * with it, and remove the old key.
 *
 * Throws `ERR_HEARSAY_KEYS` if the step would lock out a member that missed the previous step, unless `force`
 * is set.
 */
export async function changeKeys(cluster: OperatedCluster, request: KeyChange): Promise<ClusterKeysResult> {
  if (keyringOf(cluster).keys.length === 0) {
    throw new HearsayError('ERR_HEARSAY_KEYS', 'the cluster was started without keys')
  }
  if (request.change === 'install') return await install(cluster, request.key)
  const { change, id, force } = request
  const before = await listKeys(cluster)
  if (!before.keys.some((key) => key.id === id)) {
    if (change === 'remove' && before.complete) return before
    throw new HearsayError('ERR_HEARSAY_KEYS', `no member has the key ${id}: install it first`)
  }
  if (force !== true) checkChangeIsSafe(before, change, id)
  const round = { ask: 'keys', change, id } as const
  return change === 'use'
    ? queryKeys(cluster, round, (keys) => keys[0] === id, 'does not use the key')
    : queryKeys(cluster, round, (keys) => !keys.includes(id), 'still has the key')
}

/** Throws if some members could not decrypt what others send after the change. */
function checkChangeIsSafe(
  { keys, of, missing }: ClusterKeysResult,
  change: 'use' | 'remove',
  id: string,
): void {
  const use = keys.find((key) => key.id === id)
  const silent = missing.map(({ name, reason }) => `${name} ${reason}`).join('; ')
  if (change === 'use' && (use?.members ?? 0) < of) {
    const why = silent === '' ? `${of - (use?.members ?? 0)} of ${of} members do not have it` : silent
    const text = `not every member has the key ${id}, so none uses it yet: ${why}`
    throw new HearsayError('ERR_HEARSAY_KEYS', text)
  }
  if (change === 'remove' && ((use?.sealing ?? 0) > 0 || silent !== '')) {
    const why = silent === '' ? `${use?.sealing} of ${of} members encrypt with it` : silent
    throw new HearsayError(
      'ERR_HEARSAY_KEYS',
      `the key ${id} may still be in use, so it was not removed: ${why}`,
    )
  }
}

/**
 * Sends a new decryption key to all members, then queries which of them have it. The key goes in a direct
 * message to each member, because only direct messages always travel over TCP connections with forward
 * secrecy (`H4`).
 */
async function install(cluster: OperatedCluster, key: Uint8Array): Promise<ClusterKeysResult> {
  installKey(cluster, key)
  const self = cluster.self.name
  const others = cluster
    .members()
    .map(({ name }) => name)
    .filter((name) => name !== self)
  const [first = key] = keyringOf(cluster).keys
  const payload = { install: Buffer.from(key).toString('base64'), proof: installProof(first, key) }
  for (let at = 0; at < others.length; at += CONCURRENT_SENDS_MAX) {
    const sends = others
      .slice(at, at + CONCURRENT_SENDS_MAX)
      .map((name) => cluster.send(name, OPERATOR_TOPIC, payload, { timeoutMs: QUERY_TIMEOUT_MS }))
    // Ignore failures: the query below finds the members that lack the key.
    await Promise.allSettled(sends)
  }
  const id = keyId(key)
  return queryKeys(cluster, { ask: 'keys' }, (keys) => keys.includes(id), 'did not get the key')
}
