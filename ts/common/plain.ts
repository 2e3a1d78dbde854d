// Formats untrusted text and times for terminals and shells.

/** Characters that can control a terminal, or change how the text around them is shown. */
const CONTROL_CHARACTERS = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu

const unicodeEscape = (code: number): string => `\\u${code.toString(16).padStart(4, '0')}`

/** Makes untrusted text safe for a terminal, by escaping control characters. */
export function plain(text: string): string {
  return text.replace(CONTROL_CHARACTERS, (char) => unicodeEscape(char.codePointAt(0) ?? 0))
}

/** Makes untrusted multi-line text safe for a terminal: escapes control characters, but keeps line breaks. */
export const plainLines = (text: string): string => text.split(/\r?\n/).map(plain).join('\n')

/**
 * Serializes a value as one line of JSON that is safe to print to a terminal. It also escapes the C1 and text
 * direction control characters, which `JSON.stringify` leaves as they are.
 */
export function plainJson(value: unknown): string {
  const units = (char: string): string =>
    char
      .split('')
      .map((unit) => unicodeEscape(unit.charCodeAt(0)))
      .join('')
  return (JSON.stringify(value) ?? 'null').replace(CONTROL_CHARACTERS, units)
}

/** Formats a wall-clock time in UTC, to the second. */
export const formatUtc = (ms: number): string =>
  `${new Date(ms).toISOString().slice(0, 19).replace('T', ' ')} UTC`

/** Quotes arbitrary text as one shell argument. */
export function quoteForShell(text: string): string {
  if (/^[\w.:@%+=,/][\w.:@%+=,/-]*$/.test(text)) return text
  return `${text.startsWith('-') ? '-- ' : ''}'${plain(text).replaceAll("'", "'\\''")}'`
}

/** Writes a flag with arbitrary text as its value, for a shell. */
export function flagForShell(flag: string, text: string): string {
  const quoted = quoteForShell(text)
  return text.startsWith('-') ? `--${flag}=${quoted.slice('-- '.length)}` : `--${flag} ${quoted}`
}
