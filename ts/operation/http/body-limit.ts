// Parsing JSON takes up to forty times the memory of its text, so a body that cannot hold a valid value is
// rejected unparsed.
import { HearsayError } from '../../common/errors.js'

/** Allowance for the other fields of a body, and for bodies without a value. */
const OTHER_BYTES = 64 << 10
/** Worst-case expansion of one byte in JSON, such as `\u003c` for `<`. */
const ESCAPE_BYTES = 6

const [QUOTE, BACKSLASH, COMMA, BRACKET, BRACE] = Buffer.from('"\\,[{')

/** Maximum bytes of a body that are kept in memory. */
export const bodyBytesMax = (valueBytesMax: number): number => ESCAPE_BYTES * valueBytesMax + OTHER_BYTES

/** The error for a body whose value must exceed the limit. */
export function bodyTooLarge(bytes: number, valueBytesMax: number): HearsayError {
  const text = `the body of ${bytes} bytes is too large for limits.valueBytesMax (${valueBytesMax}); nothing was changed`
  return new HearsayError('ERR_HEARSAY_VALUE', text)
}

/** Whether a JSON text has more elements than a value may have bytes, and so must be too large. */
export function hasTooManyElements(json: Uint8Array, valueBytesMax: number): boolean {
  let left = valueBytesMax + OTHER_BYTES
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
