import { timingSafeEqual } from 'node:crypto'
import { attempt, HearsayError } from '../../common/errors.ts'
import { countMalformed } from '../../common/malformed.ts'
import { internalsOf, keyringOf } from '../../internals.ts'
import { keys } from '../../options/check.ts'
import type { OperatedCluster } from '../operated.ts'
import { flushState } from './flush.ts'
import { receiveBatch, serveFollower } from './follow.ts'
import { installProof, keyId } from './key-id.ts'
import { heldLocks, LISTED_LOCKS_MAX } from './locks.ts'
import { report } from './report.ts'
import { type Answers, isRequest } from './shapes.ts'
import { countSentMessages, listensTo } from './topics.ts'
import { listUnassignedKeys } from './unassigned-keys.ts'

/**
 * Answers another member's operator request. An unsupported request is
 * counted as malformed and rejected.
 */
export function answer(
  cluster: OperatedCluster,
  request: unknown,
  from: string,
): Answers[keyof Answers] | Promise<Answers[keyof Answers]> {
  if (!isRequest(request)) {
    countMalformed(cluster)
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'this version does not support the request')
  }
  switch (request.ask) {
    case 'report':
      return report(cluster)
    case 'locks':
      return heldLocks(cluster, LISTED_LOCKS_MAX)
    case 'slow':
      return listSlowCalls(cluster)
    case 'job':
      return listUnassignedKeys(cluster, request)
    case 'topics':
      return countSentMessages(cluster, from, request)
    case 'listens':
      return listensTo(cluster, request.topics)
    case 'follow':
      serveFollower(cluster, from, request)
      return true
    case 'followed':
      return receiveBatch(cluster, from, request)
    case 'flush':
      return flushState(cluster)
    case 'keys': {
      if (request.change !== undefined) changeLocalKeys(cluster, request.change, request.id ?? '')
      const { keys, unsaved } = keyringOf(cluster)
      return { keys: keys.map(keyId), ...(unsaved === undefined ? {} : { unsaved }) }
    }
  }
}

function listSlowCalls(cluster: OperatedCluster): Answers['slow'] {
  const { slowCalls, native } = internalsOf(cluster)
  return (slowCalls?.list() ?? []).map((call) => {
    const [member] = call.waitedFor
    const roundTripMs = member === undefined ? 0 : attempt(() => native?.roundTripMs(member))
    return roundTripMs ? { ...call, roundTripMs } : call
  })
}

function changeLocalKeys(cluster: OperatedCluster, change: 'use' | 'remove', id: string): void {
  const keyring = keyringOf(cluster)
  const chosen = keyring.keys.find((key) => keyId(key) === id)
  // Filter by fingerprint, so that a key that is in the list twice is removed both times.
  const others = keyring.keys.filter((key) => keyId(key) !== id)
  const isUsed = chosen === keyring.keys[0]
  if (change === 'use') {
    if (chosen === undefined)
      throw new HearsayError('ERR_HEARSAY_KEYS', `the key ${id} is not installed here`)
    if (!isUsed) keyring.replace([chosen, ...others])
  } else if (chosen !== undefined) {
    if (isUsed) throw new HearsayError('ERR_HEARSAY_KEYS', `the key ${id} is in use here`)
    keyring.replace(others)
  }
}

/** Handles the direct message that installs a new key. */
export function receive(cluster: OperatedCluster, payload: unknown): void {
  const { install, proof } = (payload ?? {}) as { install?: unknown; proof?: unknown }
  const [key] = attempt(() => keys([install], 'install')) ?? []
  if (key === undefined) countMalformed(cluster)
  else if (mayInstallKey(cluster, key, proof)) installKey(cluster, key)
}

/**
 * Whether to accept a message that installs an encryption key. Shortly after a key was removed, the sender
 * must prove that it knows a current key. At other times no proof is required, because only a current key
 * can have encrypted the message.
 */
function mayInstallKey(cluster: OperatedCluster, key: Uint8Array, proof: unknown): boolean {
  const keyring = keyringOf(cluster)
  if (!keyring.needsProof) return true
  const presented = Buffer.from(typeof proof === 'string' ? proof : '')
  return keyring.keys.some((held) => {
    const wanted = Buffer.from(installProof(held, key))
    return presented.length === wanted.length && timingSafeEqual(presented, wanted)
  })
}

/** Adds a key that this member accepts for decryption. The key that it encrypts with stays the same. */
export function installKey(cluster: OperatedCluster, key: Uint8Array): void {
  const keyring = keyringOf(cluster)
  if (keyring.keys.some((known) => keyId(known) === keyId(key))) return
  keyring.replace([...keyring.keys, key])
}
