import { type Check, callable, integer, number, object, show, string, text, wrong } from '../common/check.ts'
import { HearsayError } from '../common/errors.ts'
import { signal } from '../common/wait.ts'
import type { CacheOptions, CacheWait, GetOptions, Load, SetOptions } from './types.ts'

/** Maximum length of a cache key in characters. It is limited because keys appear in many messages. */
const KEY_LENGTH_MAX = 1_024
const TAGS_PER_VALUE_MAX = 64
const TAG_LENGTH_MAX = 256
/** Maximum of the duration options: one year. A longer duration is almost certainly in the wrong unit. */
const DURATION_MAX_MS = 31_536_000_000
const DAY_MS = 86_400_000

const isText = (value: unknown, max: number): value is string =>
  typeof value === 'string' && value !== '' && value.length <= max && value.isWellFormed()

/** Explains why a value is not a string of 1 to `max` characters, with a remedy if there is one. */
function explainInvalidText(value: unknown, max: number): string {
  if (typeof value === 'string') {
    if (value === '') return 'must not be empty'
    if (value.length <= max) return `must be well-formed UTF-16, got ${show(value)}`
    return `must have at most ${max} characters, got ${value.length}: use a hash of it`
  }
  const isPlain = ['number', 'bigint', 'boolean'].includes(typeof value)
  return `must be a string, got ${show(value)}${isPlain ? `: use String(${show(value)})` : ''}`
}

/** Throws `ERR_HEARSAY_KEY` unless `key` is a valid cache key. */
export function checkKey(key: unknown): asserts key is string {
  if (isText(key, KEY_LENGTH_MAX)) return
  throw new HearsayError('ERR_HEARSAY_KEY', `a cache key ${explainInvalidText(key, KEY_LENGTH_MAX)}`)
}

/** Validates one key or an array of keys, and returns an array. Throws `ERR_HEARSAY_KEY`. */
export function keyList(keys: unknown): readonly string[] {
  const list: readonly unknown[] = Array.isArray(keys) ? keys : [keys]
  for (const key of list) checkKey(key)
  return list as readonly string[]
}

/** Validates one key prefix or an array of them, and returns an array. Throws `ERR_HEARSAY_KEY`. */
export function prefixList(prefixes: unknown): readonly string[] {
  const list: readonly unknown[] = Array.isArray(prefixes) ? prefixes : [prefixes]
  for (const prefix of list) {
    if (prefix === '')
      throw new HearsayError(
        'ERR_HEARSAY_KEY',
        "a prefix must not be empty: use 'clear' to delete all values",
      )
    checkKey(prefix)
  }
  return list as readonly string[]
}

/** Validates one tag or an array of tags, and returns an array. Throws `ERR_HEARSAY_TAGS`. */
export function tagList(tags: unknown): readonly string[] {
  const list: readonly unknown[] = Array.isArray(tags) ? tags : [tags]
  if (list.length <= TAGS_PER_VALUE_MAX && list.every((tag) => isText(tag, TAG_LENGTH_MAX)))
    return list as readonly string[]
  const wrongOne = list.find((tag) => !isText(tag, TAG_LENGTH_MAX))
  const text =
    list.length > TAGS_PER_VALUE_MAX
      ? `a value can have at most ${TAGS_PER_VALUE_MAX} tags, got ${list.length}`
      : `a cache tag ${explainInvalidText(wrongOne, TAG_LENGTH_MAX)}`
  throw new HearsayError('ERR_HEARSAY_TAGS', text)
}

/**
 * Clamps the TTL that the user's `load` function has set to between 0 and a year. Throws `ERR_HEARSAY_OPTION`
 * if the TTL is not a number.
 */
export function clampTtlMs(ttlMs: unknown): number {
  if (typeof ttlMs === 'number' && !Number.isNaN(ttlMs)) return Math.min(Math.max(0, ttlMs), DURATION_MAX_MS)
  throw wrong('loading.ttlMs', 'a number of milliseconds', ttlMs)
}

const time = integer(0, DURATION_MAX_MS)
const wait = integer(1, DAY_MS)
const ttlMs = integer(1, DURATION_MAX_MS)
const load = callable as Check<Load<unknown>>

/** Checks the options of `cache()`. */
export const cacheOptions: Check<CacheOptions & { load?: Load<unknown> }> = object({
  load,
  ttlMs,
  staleMs: time,
  missingMs: time,
  maxBytes: integer(0),
  near: number('in 0..1', (value) => value >= 0 && value <= 1),
  loadMs: wait,
  timeoutMs: wait,
  minMembers: integer(1, 65_535),
})
/** Checks the options of `get`. */
export const getOptions: Check<GetOptions<unknown>> = object({ load, signal })
/** Checks the options of `delete`, `deletePrefix`, `deleteTag` and `clear`. */
export const waitOptions: Check<CacheWait> = object({ timeoutMs: wait, signal })
/** Checks the options of `entries`. */
export const listOptions: Check<{ prefix?: string }> = object({ prefix: string })
/** Checks the options of `set`. */
export const setOptions: Check<SetOptions> = object({ timeoutMs: wait, signal, ttlMs, tags: tagList })
/** Checks the name of a cache. */
export const checkName = (name: unknown): string => {
  const checked = text(name, 'name')
  if (checked.length <= 32 && checked.isWellFormed() && !checked.includes('\0')) return checked
  throw wrong('name', 'a string of 1..32 characters', name)
}
