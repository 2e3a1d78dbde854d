import { createHash, createHmac } from 'node:crypto'

/** Returns an encryption key's fingerprint: 16 hex digits that identify the key without revealing it. */
export function keyId(key: Uint8Array): string {
  return createHash('sha256').update('hearsay key id\0').update(key).digest('hex').slice(0, 16)
}

/**
 * Computes an HMAC of the new encryption key `installed` under the current key `held`. It proves that the
 * member that distributes the new key knows a current one.
 */
export function installProof(held: Uint8Array, installed: Uint8Array): string {
  return createHmac('sha256', held).update('hearsay key install\0').update(installed).digest('hex')
}

/** Whether a value has the format of an encryption key's fingerprint, as {@link keyId} returns it. */
export const isKeyId = (value: unknown): value is string =>
  typeof value === 'string' && /^[0-9a-f]{16}$/.test(value)
