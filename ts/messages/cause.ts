// Encodes the error that a responder threw, for the caller (`O6`). The plain format is the message in UTF-8.
// The detailed format is `0xFF | length u16 | JSON [name, code] | message`.

import { attempt, HearsayError, messageOf } from '../common/errors.ts'

/** First byte of an encoded error that includes its name and code. This byte never occurs in UTF-8 text. */
const DETAILED_ERROR_MARKER = 0xff
/** Error messages are truncated to this many characters. */
const MESSAGE_LENGTH_MAX = 4_096
/** The `name` and `code` of an error are truncated to this many characters. */
const NAME_LENGTH_MAX = 128

const asName = (value: unknown): string | undefined =>
  typeof value === 'string' ? value.slice(0, NAME_LENGTH_MAX) : undefined
const asCode = (value: unknown): string | number | undefined =>
  typeof value === 'number' && Number.isFinite(value) ? value : asName(value)

/**
 * Encodes what a responder threw: `plain` has only the message, `detailed` also name and code. Never throws.
 */
export function encodeFailure(error: unknown): { plain: Buffer; detailed: Buffer } {
  const plain = Buffer.from(messageOf(error).slice(0, MESSAGE_LENGTH_MAX))
  // Anything can be thrown, and getters can throw too.
  const field = (key: string): unknown => attempt(() => (error as Record<string, unknown>)[key])
  const fields = Buffer.from(JSON.stringify([asName(field('name')), asCode(field('code'))]))
  const head = Buffer.of(DETAILED_ERROR_MARKER, fields.length & 0xff, fields.length >> 8)
  return { plain, detailed: Buffer.concat([head, fields, plain]) }
}

/**
 * Builds the caller's error for a responder that threw. Its `cause` has the name and code of the original, if
 * they arrived intact.
 */
export function responderError(bytes: Buffer): HearsayError {
  const isDetailed = bytes.length >= 3 && bytes[0] === DETAILED_ERROR_MARKER
  const start = isDetailed ? 3 + bytes.readUInt16LE(1) : 0
  const message = bytes.toString('utf8', start)
  const fields: unknown = isDetailed && attempt(() => JSON.parse(bytes.toString('utf8', 3, start)))
  if (!Array.isArray(fields)) return new HearsayError('ERR_HEARSAY_RESPONDER', message, { mayHaveRun: true })
  const [name, code] = [asName(fields[0]) ?? 'Error', asCode(fields[1])]
  const cause = Object.assign(new Error(message), code === undefined ? { name } : { name, code })
  // Omit the local stack, which would point at the wrong code.
  cause.stack = `${name}: ${message}`
  return new HearsayError('ERR_HEARSAY_RESPONDER', message, { cause, mayHaveRun: true })
}
