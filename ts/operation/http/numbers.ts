/**
 * A quick test for JSON that may contain a number too large for a double: 16 digits, or a three-digit
 * exponent.
 */
const LONG_NUMBER = /\d{16}|\d[eE]\+?\d{3}/

/**
 * Returns the first number in a valid JSON text that `JSON.parse` would change, because it is an integer
 * beyond 2^53 or overflows to infinity.
 */
export function findInexactNumber(json: string): string | undefined {
  if (!LONG_NUMBER.test(json)) return undefined
  // Track quotes token by token. A pattern that matches whole strings would overflow the stack on megabytes
  // of text.
  let isInString = false
  for (const [token] of json.matchAll(/\\.|"|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g)) {
    if (token === '"') isInString = !isInString
    else if (!isInString && isInexact(token)) return token
  }
  return undefined
}

/** Returns a number in parsed JSON whose magnitude is 2^53 or more, if there is one. */
export function findLargeNumber(parsed: object): number | undefined {
  // Recursion would overflow the stack on deeply nested values.
  const pending = [parsed]
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    for (const value of Object.values(next)) {
      if (typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER) return value
      if (typeof value === 'object' && value !== null) pending.push(value)
    }
  }
  return undefined
}

function isInexact(digits: string): boolean {
  const value = Number(digits)
  if (!Number.isFinite(value)) return true
  // Accept a large number that prints as the same digits again, because it survives the round trip.
  if (String(value) === digits) return false
  if (Number.isSafeInteger(value) || !/^-?\d+$/.test(digits)) return false
  return BigInt(value) !== BigInt(digits)
}
