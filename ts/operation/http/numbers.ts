/** Matches a text that may contain a number which a double cannot hold. */
const LONG_NUMBER = /\d{16}|\d[eE]\+?\d{3}/

/**
 * The first number in a valid JSON text that JavaScript would change: an integer past 2^53, or one that
 * becomes infinite.
 */
export function inexactNumber(json: string): string | undefined {
  if (!LONG_NUMBER.test(json)) return undefined
  // Tokenize instead of matching whole strings, which would overflow the stack on megabytes of text.
  let isInString = false
  for (const [token] of json.matchAll(/\\.|"|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g)) {
    if (token === '"') isInString = !isInString
    else if (!isInString && isInexact(token)) return token
  }
  return undefined
}

function isInexact(digits: string): boolean {
  const value = Number(digits)
  if (!Number.isFinite(value)) return true
  // A large number that JavaScript has printed itself survives the round trip.
  if (String(value) === digits) return false
  if (Number.isSafeInteger(value) || !/^-?\d+$/.test(digits)) return false
  return BigInt(value) !== BigInt(digits)
}
