import { internalsOf } from '../internals.ts'

/** Default of `limits.valueBytesMax`. */
export const DEFAULT_VALUE_BYTES_MAX: number = 1 << 20

/** The maximum bytes of an encoded value or payload in this cluster. */
export const valueBytesMaxOf = (cluster: object): number =>
  internalsOf(cluster).valueBytesMax ?? DEFAULT_VALUE_BYTES_MAX
