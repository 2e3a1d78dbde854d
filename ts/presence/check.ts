import { fitsUtf8, show } from '../common/check.ts'
import { encodeJson } from '../common/codec.ts'
import { HearsayError } from '../common/errors.ts'

/** Maximum size of a room name or a person's id, in bytes. */
const NAME_BYTES_MAX = 256
/** Maximum size of a person's metadata, in bytes. It is small, because every server stores everyone's. */
const META_BYTES_MAX = 1_000

/** Throws `ERR_HEARSAY_ARGUMENT` unless `text` is a valid room name or person id. */
export function checkText(what: string, text: unknown): asserts text is string {
  if (text !== '' && fitsUtf8(text, NAME_BYTES_MAX)) return
  const must = `${what} must be a string of 1..${NAME_BYTES_MAX} bytes`
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${must}, got ${show(text)}`)
}

/**
 * Returns `meta` after a JSON round trip, as other servers will see it. Throws `ERR_HEARSAY_CODEC` or
 * `ERR_HEARSAY_VALUE`.
 */
export function checkMeta(meta: unknown): unknown {
  const bytes = Buffer.from(encodeJson('meta', meta))
  if (bytes.byteLength <= META_BYTES_MAX) return JSON.parse(bytes.toString())
  const found = `meta has ${bytes.byteLength} bytes of JSON`
  throw new HearsayError('ERR_HEARSAY_VALUE', `${found}, at most ${META_BYTES_MAX}`)
}
