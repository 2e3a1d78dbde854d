import { wrong } from '../../common/check.ts'
import { HearsayError, messageOf } from '../../common/errors.ts'
import { DELAY_MAX_MS } from '../../common/timers.ts'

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

/** Like {@link hostNumber}, for an option with a default, which applies only to `undefined` and `null`. */
export function numberOrDefault(value: unknown, name: string, fallback: number, max?: number): number {
  try {
    return hostNumber(value ?? fallback, name, max === undefined ? {} : { max })
  } catch (error) {
    const text = `${messageOf(error)}: correct it, or omit it for the default of ${fallback}`
    throw new HearsayError('ERR_HEARSAY_OPTION', text)
  }
}

/**
 * Like {@link hostNumber}, for an optional timeout that is passed to the cluster. The cluster takes only whole
 * milliseconds, and an adapter would mistake its error for an unreachable server.
 */
export function optionalTimeoutMs(
  value: unknown,
  name: string,
  max: number = DELAY_MAX_MS,
): number | undefined {
  return value === undefined || value === null ? undefined : Math.ceil(hostNumber(value, name, { max }))
}
