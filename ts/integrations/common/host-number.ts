import { wrong } from '../../common/check.js'

/**
 * Converts a number from the options of a host library. Hosts only compute with their numbers, so a string from
 * an environment variable works there, and so does `Infinity`. A value above `max` is lowered to it.
 *
 * @throws `ERR_HEARSAY_OPTION`, naming the option `name`, if the value is not numeric or is below `min`.
 */
export function hostNumber(
  value: unknown,
  name: string,
  { min = 0, max = Number.MAX_SAFE_INTEGER }: { min?: number; max?: number } = {},
): number {
  // `Number('')` is 0, but an empty string comes from a variable that was not filled in.
  const converted = typeof value === 'string' && value.trim() !== '' ? Number(value) : value
  if (typeof converted === 'number' && converted >= min) return Math.min(converted, max)
  throw wrong(name, min === Number.NEGATIVE_INFINITY ? 'a number' : `a number >= ${min}`, value)
}
