import type { RawChange } from '../addon/reader.ts'
import { attempt } from '../common/errors.ts'
import { isObject } from '../common/shapes.ts'

/**
 * The decoded forms of a change that several watchers receive. All watchers of a key belong to one namespace,
 * and so use the same codec.
 */
interface Decoded {
  /** The value for watchers with the option `shared`. */
  shared?: { value: unknown }
  /** The JSON value from which the other watchers get their copies. No watcher ever sees it. */
  original?: { value: unknown }
}

const decodedByChange = new WeakMap<RawChange, Decoded>()

/** Registers a change that goes to several watchers, so that it is decoded only once. */
export function decodeOnce(change: RawChange): void {
  if (!decodedByChange.has(change)) decodedByChange.set(change, {})
}

/** Returns the value of a change for one watcher, which may modify it. `decode` returns a new value or throws. */
export function ownValue(change: RawChange, isJson: boolean, decode: () => unknown): unknown {
  const decoded = isJson ? decodedByChange.get(change) : undefined
  if (decoded === undefined) return decode()
  decoded.original ??= { value: decode() }
  const { value } = decoded.original
  // Deep nesting overflows the stack of `copyJson`, but not that of `JSON.parse`.
  return isObject(value) ? (attempt(() => copyJson(value)) ?? decode()) : value
}

/** Returns the value of a change that all watchers with the option `shared` get. JSON values are frozen. */
export function sharedValue(change: RawChange, isJson: boolean, decode: () => unknown): unknown {
  const decoded = decodedByChange.get(change) ?? {}
  decoded.shared ??= { value: isJson ? freezeJson(decode()) : decode() }
  return decoded.shared.value
}

/** Copies a result of `JSON.parse`, several times faster than parsing its text again. */
function copyJson(value: object): object {
  if (Array.isArray(value)) {
    const copy: unknown[] = value.slice()
    for (let i = 0; i < copy.length; i++) {
      const item = copy[i]
      if (isObject(item)) copy[i] = copyJson(item)
    }
    return copy
  }
  // Spreading keeps a property named `__proto__` as data, and the assignment below then leaves it so.
  const copy: Record<string, unknown> = { ...value }
  for (const name in copy) {
    const property = copy[name]
    if (isObject(property) && Object.hasOwn(copy, name)) copy[name] = copyJson(property)
  }
  return copy
}

function freezeJson(value: unknown): unknown {
  for (const left = [value]; left.length > 0;) {
    const next = left.pop()
    if (isObject(next)) for (const property of Object.values(Object.freeze(next))) left.push(property)
  }
  return value
}
