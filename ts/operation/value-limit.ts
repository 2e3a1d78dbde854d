import { perProcess } from '../common/per-process.js'

/** Default of `limits.valueBytesMax`. */
const DEFAULT_VALUE_BYTES_MAX = 1 << 20

/** The option `limits.valueBytesMax` of each `Cluster`. */
export const valueLimits: WeakMap<object, number | undefined> = perProcess(
  'value limits',
  () => new WeakMap(),
)

/** The longest encoded value or payload that this cluster accepts, in bytes. */
export const valueBytesMaxOf = (cluster: object): number =>
  valueLimits.get(cluster) ?? DEFAULT_VALUE_BYTES_MAX
