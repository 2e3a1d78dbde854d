import { createHash } from 'node:crypto'
import { attempt } from '../../common/errors.ts'
import { isRecord } from '../../common/shapes.ts'

/** State key prefix for all values except sessions. */
export const VALUE_PREFIX = '='

/** Hashes a storage key, because keys contain client input of any length. */
export const hashKey = (key: string): string =>
  createHash('sha256').update(key, 'utf16le').digest('base64url')

/** Parses a JSON object. Returns undefined for any other text. */
export function parseJsonObject(text: string | undefined): Record<string, unknown> | undefined {
  const parsed: unknown = attempt(() => JSON.parse(text ?? ''))
  return isRecord(parsed) ? parsed : undefined
}
