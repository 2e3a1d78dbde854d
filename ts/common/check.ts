import { inspect } from 'node:util'
import { distance as levenshtein } from 'fastest-levenshtein'
import { HearsayError, messageOf } from './errors.ts'
import { withReason } from './reasons.ts'

// Validators for single values. The validators for options and arguments are composed from these.

/**
 * Validates a value and returns it, possibly converted. The error for an invalid value names its `path`, such
 * as `gossip.fanout`.
 */
export type Check<T> = (value: unknown, path: string) => T

/** Whether `await` would wait for this value. The queries of many database clients are not native promises. */
export const isThenable = (value: unknown): boolean =>
  typeof (value as { then?: unknown } | null | undefined)?.then === 'function'

/** Formats a value for an error message, truncated to 120 characters. */
export function show(value: unknown): string {
  // The result of a promise can hold secrets, such as the option `keys`.
  if (isThenable(value)) return 'a promise: is an `await` or a `() =>` missing?'
  const text = inspect(value, {
    depth: 1,
    breakLength: Number.POSITIVE_INFINITY,
    maxStringLength: 64,
    maxArrayLength: 4,
  })
  return text.length > 120 ? `${text.slice(0, 117)}...` : text
}

/**
 * Builds the error for an invalid option: "`path` must be `must`, got `value`". Pass `shown` to avoid
 * printing a secret.
 */
export function wrong(path: string, must: string, value: unknown, shown: string = show(value)): HearsayError {
  const error = new HearsayError('ERR_HEARSAY_OPTION', `${path} must be ${must}, got ${shown}`)
  return withReason(error, { is: 'invalid-option', path })
}

/** Builds the error for an invalid argument: "`name` must be `must`, got `value`". */
export function wrongArgument(name: string, must: string, value: unknown): HearsayError {
  return new HearsayError('ERR_HEARSAY_ARGUMENT', wrong(name, must, value).message)
}

/** Returns options that no {@link object} validates. Throws for a promise, which would read as empty options. */
export function notPromise<T>(options: T): T {
  if (isThenable(options)) throw wrong('options', 'an object', options)
  return options
}

/** Validates an argument of a call, and throws `ERR_HEARSAY_ARGUMENT` if it is invalid. */
export function argument<T>(check: Check<T>, value: unknown, name: string): T {
  try {
    return check(value, name)
  } catch (error) {
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', messageOf(error))
  }
}

/** Whether this is a well-formed string of at most `bytesMax` bytes in UTF-8. */
export const fitsUtf8 = (value: unknown, bytesMax: number): value is string =>
  typeof value === 'string' && value.isWellFormed() && Buffer.byteLength(value) <= bytesMax

/** Throws unless `key` is a string that can be encoded as UTF-8. */
export function checkKey(key: unknown): asserts key is string {
  if (typeof key !== 'string' || !key.isWellFormed()) throw wrongArgument('key', 'a well-formed string', key)
}

/** Throws unless a member name is a string. */
export function checkName(name: unknown): asserts name is string {
  if (typeof name === 'string') return
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `a member name must be a string, got ${show(name)}`)
}

const warnedSubjects = new Set<string>()

/** Emits a process warning, once for each subject. */
export function warnOnce(subject: string, text: () => string): void {
  if (warnedSubjects.has(subject)) return
  warnedSubjects.add(subject)
  process.emitWarning(text(), 'HearsayWarning')
}

/**
 * Throws `ERR_HEARSAY_OPTION` if a call that takes no options gets some. `instead` says what the caller can do.
 *
 * Other values pass, because `forEach` and `map` add an index and the collection to a callback's arguments.
 */
export function rejectOptions(call: string, options: unknown, instead: string = 'remove them'): void {
  if (options === undefined || Object.prototype.toString.call(options) !== '[object Object]') return
  if (Object.values(options as object).every((value) => value === undefined)) return
  throw new HearsayError('ERR_HEARSAY_OPTION', `${call} takes no options, got ${show(options)}: ${instead}`)
}

/** Builds a validator from a predicate. `must` describes the valid values in the error message. */
export function only<T>(must: string, accepts: (value: unknown) => boolean): Check<T> {
  return (value, path) => {
    if (!accepts(value)) throw wrong(path, must, value)
    return value as T
  }
}

/** Builds a validator for numbers from a predicate. */
export const number = (must: string, accepts: (value: number) => boolean): Check<number> =>
  only(must, (value) => typeof value === 'number' && accepts(value))

/** Builds a validator for finite numbers greater than `min`. */
export const above = (min: number): Check<number> =>
  number(`> ${min}`, (value) => Number.isFinite(value) && value > min)

/** Builds a validator for finite numbers of at least `min`. */
export const atLeast = (min: number): Check<number> =>
  number(`>= ${min}`, (value) => Number.isFinite(value) && value >= min)

/** Builds a validator for integers from `min` to `max`, inclusive. */
export const integer =
  (min: number, max: number = Number.MAX_SAFE_INTEGER): Check<number> =>
  (value, path) => {
    if (Number.isInteger(value) && (value as number) >= min && (value as number) <= max)
      return value as number
    const hasMax = max < Number.MAX_SAFE_INTEGER || (Number.isInteger(value) && (value as number) > max)
    throw wrong(path, hasMax ? `an integer in ${min}..${max}` : `an integer >= ${min}`, value)
  }

/** Builds a validator for durations from `min` to `max` milliseconds that are whole seconds. */
export const wholeSeconds = (min: number, max: number): Check<number> =>
  number(`whole seconds in ${min}..${max}`, (value) => value % 1_000 === 0 && value >= min && value <= max)

/** Builds a validator that accepts only the given strings. */
export const oneOf = <T extends string>(...names: T[]): Check<T> =>
  only(names.map((name) => `'${name}'`).join(' or '), (value) => names.includes(value as T))

/** Validates that a value is `true` or `false`. */
export const boolean: Check<boolean> = only('true or false', (value) => typeof value === 'boolean')

/** Validates that a value is a string, which may be empty. */
export const string: Check<string> = only('a string', (value) => typeof value === 'string')

/** Validates that a value is a non-empty string. */
export const text: Check<string> = only(
  'a string that is not empty',
  (value) => typeof value === 'string' && value !== '',
)

/** Validates that a value is a function. */
export const callable: Check<(...args: never[]) => unknown> = only(
  'a function',
  (value) => typeof value === 'function',
)

/** The case-insensitive Levenshtein distance of two words. */
export const distance = (a: string, b: string): number => levenshtein(a.toLowerCase(), b.toLowerCase())

/** The known name that is most similar to the given one. */
export function closestName(name: string, known: readonly string[]): string {
  return known.reduce(
    (best, next) => (distance(name, next) < distance(name, best) ? next : best),
    known[0] ?? '',
  )
}

/** The paths of all options of a shape, such as `gossip` and `gossip.fanout`. Outer options come first. */
function optionPaths(shape: Shape): string[] {
  const nested = Object.entries(shape).flatMap(([group, check]) =>
    optionPaths(check.shape ?? {}).map((path) => `${group}.${path}`),
  )
  return [...Object.keys(shape), ...nested]
}

/** Suggests a similar option, or else lists the valid ones. `prefix` is the path of `shape`. */
function suggestOptions(name: string, shape: Shape, prefix: string): string {
  const lastName = (path: string): string => path.slice(path.lastIndexOf('.') + 1).toLowerCase()
  const typed = lastName(name)
  const resembles = (near: string): boolean =>
    typed.includes(near) ||
    near.includes(typed) ||
    distance(typed, near) * 2 <= Math.max(typed.length, near.length)
  const paths = optionPaths(shape)
  const closest = closestName(typed, paths.map(lastName).filter(resembles))
  const best = paths.find((path) => lastName(path) === closest)
  if (best !== undefined) {
    const nesting = best.split('.').reduceRight((inner, outer) => `{ ${outer}: ${inner} }`, '...')
    return `did you mean ${prefix}${best}?${best.includes('.') ? ` Write it as ${nesting}` : ''}`
  }
  const known = Object.keys(shape)
  return `there ${known.length === 1 ? 'is' : 'are'} ${known.map((one) => prefix + one).join(', ')}`
}

/** The validator of each option. The validator of a group of options has the group's `shape`. */
interface Shape {
  readonly [option: string]: Check<unknown> & { shape?: Shape }
}
type Checked<T extends Shape> = { [K in keyof T]?: ReturnType<T[K]> }

/**
 * Builds a validator for an options object whose fields are all optional.
 *
 * An unknown field throws an error that suggests valid names. `meant` maps common mistakes to the suggestion
 * for each.
 */
export function object<T extends Shape>(
  shape: T,
  meant: Readonly<Record<string, string>> = {},
): Check<Checked<T>> {
  const checkObject: Check<Checked<T>> = (value, path) => {
    if (typeof value !== 'object' || value === null || Array.isArray(value) || isThenable(value)) {
      throw wrong(path === '' ? 'options' : path, 'an object', value)
    }
    // A signal has no enumerable fields, so it would read as empty options and never abort the call.
    if (value instanceof AbortSignal)
      throw wrong(path === '' ? 'options' : path, 'an object', value, 'an AbortSignal: write { signal }')
    const checked: Record<string, unknown> = {}
    for (const [name, field] of Object.entries(value)) {
      const fieldPath = path === '' ? name : `${path}.${name}`
      const check = Object.hasOwn(shape, name) ? shape[name] : undefined
      if (check === undefined) {
        const prefix = path === '' ? '' : `${path}.`
        const advice = Object.hasOwn(meant, name)
          ? `did you mean ${prefix}${meant[name]}`
          : suggestOptions(name, shape, prefix)
        const text = `unknown option ${fieldPath}; ${advice}`
        throw new HearsayError('ERR_HEARSAY_OPTION', text)
      }
      if (field !== undefined) checked[name] = check(field, fieldPath)
    }
    return checked as Checked<T>
  }
  return Object.assign(checkObject, { shape })
}

/**
 * Returns options whose values the caller validates itself. Throws `ERR_HEARSAY_OPTION` for an option that is
 * not in `names`, with the suggestions of {@link object}.
 */
export function knownOptions<T extends object>(
  options: T,
  names: readonly (keyof T & string)[],
  meant?: Readonly<Record<string, string>>,
): T {
  const unchecked: Check<unknown> = (value) => value
  object(Object.fromEntries(names.map((name) => [name, unchecked])), meant)(options, '')
  return options
}
