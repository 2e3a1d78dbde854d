import { findInexactNumber, findLargeNumber } from './numbers.ts'
import { HttpError } from './reply.ts'

/** A value in a JSON response. Binary values are sent as `base64`. */
export type ResponseValue = { readonly value: unknown } | { readonly base64: string }

/** Converts a value or payload for a JSON response. */
export function valueToJson(value: unknown): ResponseValue {
  return value instanceof Uint8Array ? { base64: Buffer.from(value).toString('base64') } : { value }
}

/** The value of a request's body: `{ value }`, or `{ base64 }` for clusters whose codec takes bytes. */
export function valueFromBody(body: Readonly<Record<string, unknown>>): unknown {
  if ('base64' in body === 'value' in body) {
    throw new HttpError(400, 'the body must be { "value": ... } or { "base64": "..." }')
  }
  if ('value' in body) return body.value
  const text = body.base64
  if (typeof text !== 'string' || !isBase64(text)) {
    throw new HttpError(400, 'base64 must be a string of base64')
  }
  return new Uint8Array(Buffer.from(text, 'base64'))
}

/**
 * Whether text is base64, with or without padding. The length is checked separately, because a pattern that
 * matches groups of four would overflow the stack on megabytes of text.
 */
function isBase64(text: string): boolean {
  const padding = text.endsWith('==') ? 2 : Number(text.endsWith('='))
  const digits = text.slice(0, text.length - padding)
  // Base64 comes in groups of four characters. The last group needs at least two, and has no padding if it is
  // complete.
  const rest = digits.length % 4
  return (rest >= 2 || (rest === 0 && padding === 0)) && !/[^A-Za-z0-9+/]/.test(digits)
}

/** Converts an error for a JSON response. */
export function errorToJson(error: Error): { code: string; message: string } {
  const code = 'code' in error ? String(error.code) : error.name
  return { code, message: error.message }
}

/** Reads an integer from the query string; `fallback` if it is missing. */
export function parseIntegerParameter(
  query: URLSearchParams,
  name: string,
  fallback: number,
  min: number,
  max: number,
): number {
  const text = query.get(name)
  if (text === null) return fallback
  const value = /^\d{1,10}$/.test(text) ? Number(text) : Number.NaN
  if (value >= min && value <= max) return value
  throw new HttpError(400, `${name} must be a whole number in ${min}..${max}`)
}

/** Maximum `timeoutMs` of a request. */
const TIMEOUT_MAX_MS = 600_000

/** Reads the query parameter `timeoutMs`. */
export const parseTimeout = (query: URLSearchParams): number =>
  parseIntegerParameter(query, 'timeoutMs', 5_000, 1, TIMEOUT_MAX_MS)

/**
 * Reads a boolean from the query string. `name`, `name=true` and `name=1` are true; `name=false`, `name=0`
 * and its absence are false.
 */
export function parseFlagParameter(query: URLSearchParams, name: string): boolean {
  const text = query.get(name) ?? 'false'
  if (['', 'true', '1'].includes(text)) return true
  if (['false', '0'].includes(text)) return false
  throw new HttpError(400, `${name} must be true or false`)
}

/** Throws for an unknown field or parameter, which may be a typo. */
export function rejectUnknownNames(names: Iterable<string>, known: readonly string[], what: string): void {
  for (const name of names) {
    if (known.includes(name)) continue
    const hint = known.length === 0 ? '' : `; known: ${known.join(', ')}`
    throw new HttpError(400, `unknown ${what} ${JSON.stringify(name)}${hint}`)
  }
}

/** Throws if parsing has changed a number of this JSON text. */
export function rejectInexactNumbers(json: string): void {
  const digits = findInexactNumber(json)
  if (digits === undefined) return
  const text = `the number ${digits.slice(0, 64)} would be read as ${Number(digits)}`
  throw new HttpError(400, `${text}: send it as a string`)
}

/** Throws if a body that the application has parsed contains a number that its parser may have rounded. */
export function rejectLargeNumbers(body: object): void {
  const number = findLargeNumber(body)
  if (number === undefined) return
  const text = `the number ${number} is beyond 2^53, so the application's body parser may have rounded it`
  throw new HttpError(400, `${text}: send it as a string`)
}

/** Tags from the query string, in which each is written `tag=key=value`. */
export function parseTagParameters(query: URLSearchParams): Record<string, string> {
  const tags = new Map<string, string>()
  for (const pair of query.getAll('tag')) {
    const at = pair.indexOf('=')
    if (at < 1) throw new HttpError(400, `tag must be KEY=VALUE, got ${JSON.stringify(pair)}`)
    const [name, value] = [pair.slice(0, at), pair.slice(at + 1)]
    // Reject two different values for one tag, because one of them would silently be ignored.
    if (tags.has(name) && tags.get(name) !== value) {
      const text = `a member has one value for each tag, got ${JSON.stringify(tags.get(name))} and ${JSON.stringify(value)} for ${JSON.stringify(name)}`
      throw new HttpError(400, text)
    }
    tags.set(name, value)
  }
  return Object.fromEntries(tags)
}
