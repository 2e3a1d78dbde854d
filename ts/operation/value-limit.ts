import { internalsOf } from '../internals.js'

/** Default of `limits.valueBytesMax`. */
const DEFAULT_VALUE_BYTES_MAX = 1 << 20

/** The longest encoded value or payload that this cluster accepts, in bytes. */
export const valueBytesMaxOf = (cluster: object): number =>
  internalsOf(cluster).valueBytesMax ?? DEFAULT_VALUE_BYTES_MAX
