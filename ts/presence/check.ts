import { fitsUtf8, show } from '../common/check.js'
import { encodeBytes } from '../common/codec.js'
import { HearsayError } from '../common/errors.js'

/** Longest name of a room and longest id of a person, in bytes. */
const TEXT_MAX = 256
/** Longest `meta` in bytes: every server holds all of them. */
const META_MAX = 1_000

/** Throws `ERR_HEARSAY_ARGUMENT` unless this can name a room or a person. */
export function checkText(what: string, text: unknown): asserts text is string {
  if (text !== '' && fitsUtf8(text, TEXT_MAX)) return
  const must = `${what} must be a string of 1..${TEXT_MAX} bytes`
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${must}, got ${show(text)}`)
}

/** A copy of `meta` as the other servers get it. Throws `ERR_HEARSAY_CODEC` and `ERR_HEARSAY_VALUE`. */
export function checkMeta(meta: unknown): unknown {
  const bytes = encodeBytes('json', 'meta', meta)
  if (bytes.byteLength <= META_MAX) return JSON.parse(Buffer.from(bytes).toString())
  const found = `meta has ${bytes.byteLength} bytes of JSON`
  throw new HearsayError('ERR_HEARSAY_VALUE', `${found}, at most ${META_MAX}`)
}
