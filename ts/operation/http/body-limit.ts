// Rejects oversized request bodies before they are parsed, because parsing JSON takes up to forty times the
// memory of its text.
import { HearsayError } from '../../common/errors.ts'

/** Bytes that a request body may have in addition to its value, for example for the key and the TTL. */
const BODY_OVERHEAD_BYTES = 64 << 10
/** Worst-case expansion of one byte in JSON, such as `\u003c` for `<`. */
const JSON_ESCAPE_BYTES_MAX = 6

const [QUOTE, BACKSLASH, COMMA, BRACKET, BRACE] = Buffer.from('"\\,[{')

/**
 * Returns the size of the largest request body that could hold a valid value, with every byte escaped in
 * JSON.
 */
export const bodyBytesMax = (valueBytesMax: number): number =>
  JSON_ESCAPE_BYTES_MAX * valueBytesMax + BODY_OVERHEAD_BYTES

/** Builds the error for a request body that is too large for its value to fit `limits.valueBytesMax`. */
export function bodyTooLargeError(bytes: number, valueBytesMax: number): HearsayError {
  const text = `the body of ${bytes} bytes is too large for limits.valueBytesMax (${valueBytesMax}); nothing was changed`
  return new HearsayError('ERR_HEARSAY_VALUE', text)
}

/**
 * Whether a JSON body has too many array elements and object fields to fit `valueBytesMax`. Each takes at
 * least one byte, so counting them detects an oversized value without parsing it.
 */
export function hasTooManyElements(json: Uint8Array, valueBytesMax: number): boolean {
  let left = valueBytesMax + BODY_OVERHEAD_BYTES
  if (json.length <= left) return false
  let isInString = false
  for (let at = 0; at < json.length && left >= 0; at++) {
    const byte = json[at]
    if (byte === QUOTE) isInString = !isInString
    else if (byte === BACKSLASH) at++
    else if (!isInString && (byte === COMMA || byte === BRACKET || byte === BRACE)) left--
  }
  return left < 0
}
