import { createHash, createHmac } from 'node:crypto'

/** A key's fingerprint, in 16 hex digits, which identifies it without revealing it. */
export function keyId(key: Uint8Array): string {
  return createHash('sha256').update('hearsay key id\0').update(key).digest('hex').slice(0, 16)
}

/** Proves that the member that distributes the key `installed` has the key `held`. */
export function installProof(held: Uint8Array, installed: Uint8Array): string {
  return createHmac('sha256', held).update('hearsay key install\0').update(installed).digest('hex')
}

/** Whether a value has the form of a key's id. */
export const isKeyId = (value: unknown): value is string =>
  typeof value === 'string' && /^[0-9a-f]{16}$/.test(value)
