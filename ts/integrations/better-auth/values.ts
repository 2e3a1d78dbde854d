import { createHash } from 'node:crypto'
import { attempt } from '../../common/errors.js'
import { isRecord } from '../../common/shapes.js'

/** Prefix of the state keys of values other than sessions. */
export const VALUE = '='

/** Keys contain what clients send, of any length. */
export const hashOf = (key: string): string => createHash('sha256').update(key, 'utf16le').digest('base64url')

/** The fields of a stored JSON object; undefined for any other text. */
export function fieldsOf(text: string | undefined): Record<string, unknown> | undefined {
  const parsed: unknown = attempt(() => JSON.parse(text ?? ''))
  return isRecord(parsed) ? parsed : undefined
}
