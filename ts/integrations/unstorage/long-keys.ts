import { createHash } from 'node:crypto'
import { either, isString, recordOf, type Shape } from '../../common/shapes.js'

/** Characters of a long key that stay readable, so that listing by prefix finds it. */
const HEAD = 64
/** unstorage cuts every key at its first question mark, so no key of a user has this form. */
const SHORTENED = /\?[\w-]{43}$/

/** An item as it is stored: its text, or for a shortened key the whole key with the text. */
export type Stored = string | { key: string; text: string }

export const isStored: Shape<Stored> = either(
  isString,
  recordOf<Exclude<Stored, string>>({ key: isString, text: isString }),
)

/** The prefix under which all keys that begin with `base` are stored, shortened ones included. */
export function headOf(base: string): string {
  const head = base.slice(0, HEAD).toWellFormed()
  // The cut may have split a surrogate pair.
  return head.split('\ufffd', 1)[0] ?? ''
}

/** Replaces a key that is too long for a store by its beginning and its hash. */
export const shortened = (key: string): string =>
  `${headOf(key)}?${createHash('sha256').update(key, 'utf16le').digest('base64url')}`

export const isShortened = (name: string): boolean => SHORTENED.test(name)

/** What to store under `name` for the item with this key. */
export const toStored = (name: string, key: string, text: string): Stored =>
  name === key ? text : { key, text }

const isWrapped = (name: string, stored: unknown): stored is Exclude<Stored, string> =>
  isShortened(name) && typeof (stored as { key?: unknown } | null | undefined)?.key === 'string'

/** The text of what is stored under `name`; null if there is nothing. */
export const textOf = (name: string, stored: unknown): string | null =>
  isWrapped(name, stored) ? stored.text : ((stored as string | undefined) ?? null)

/** The whole key of what is stored under `name`. */
export const keyOf = (name: string, stored: unknown): string => (isWrapped(name, stored) ? stored.key : name)
