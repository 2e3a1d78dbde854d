import { createHash } from 'node:crypto'
import { either, isString, recordOf, type Shape } from '../../common/shapes.ts'

/** How many leading characters of a long key are preserved, so that listing by prefix finds it. */
const KEPT_PREFIX_LENGTH = 64
/**
 * Matches a shortened key. unstorage truncates keys at the first question mark, so no user key has this form.
 */
const SHORTENED_KEY_PATTERN = /\?[\w-]{43}$/

/** A stored item: its text, plus its full key if the key was shortened. */
export type StoredItem = string | { key: string; text: string }

export const isStored: Shape<StoredItem> = either(
  isString,
  recordOf<Exclude<StoredItem, string>>({ key: isString, text: isString }),
)

/**
 * Returns the prefix by which to list stored keys, so that every key that starts with `base` is found even if
 * it was shortened.
 */
export function storedPrefixOf(base: string): string {
  const head = base.slice(0, KEPT_PREFIX_LENGTH).toWellFormed()
  // Slicing may have split a surrogate pair, so stop at the first replacement character.
  return head.split('\ufffd', 1)[0] ?? ''
}

/** Shortens a key to its first characters and its hash. */
export const shortenKey = (key: string): string =>
  `${storedPrefixOf(key)}?${createHash('sha256').update(key, 'utf16le').digest('base64url')}`

export const isShortened = (name: string): boolean => SHORTENED_KEY_PATTERN.test(name)

/**
 * Builds the value to store for an item. If the storage key `name` is a shortened form of `key`, the value
 * includes the full key.
 */
export const toStored = (name: string, key: string, text: string): StoredItem =>
  name === key ? text : { key, text }

const hasFullKey = (name: string, stored: unknown): stored is Exclude<StoredItem, string> =>
  isShortened(name) && typeof (stored as { key?: unknown } | null | undefined)?.key === 'string'

/** Returns the text of the item stored under `name`, or null if there is none. */
export const textOf = (name: string, stored: unknown): string | null =>
  hasFullKey(name, stored) ? stored.text : ((stored as string | undefined) ?? null)

/** Returns the full key of the item stored under `name`. */
export const fullKeyOf = (name: string, stored: unknown): string =>
  hasFullKey(name, stored) ? stored.key : name
