// Text of users and times, in the form in which people read and copy them.

/** Characters that can control a terminal, or change how the text around them is shown. */
const CONTROLS = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu

const escaped = (code: number): string => `\\u${code.toString(16).padStart(4, '0')}`

/** Text of other members or users, safe for a terminal: characters that could control it are escaped. */
export function plain(text: string): string {
  return text.replace(CONTROLS, (char) => escaped(char.codePointAt(0) ?? 0))
}

/** As {@link plain}, for a text whose line breaks are intended. */
export const plainLines = (text: string): string => text.split(/\r?\n/).map(plain).join('\n')

/** One line of JSON that is safe for a terminal and parses to the same value. `JSON.stringify` alone leaves C1 and bidi controls in. */
export function plainJson(value: unknown): string {
  const units = (char: string): string =>
    char
      .split('')
      .map((unit) => escaped(unit.charCodeAt(0)))
      .join('')
  return (JSON.stringify(value) ?? 'null').replace(CONTROLS, units)
}

/** A time of the wall clock to the second, the same on all machines. */
export const utc = (ms: number): string => `${new Date(ms).toISOString().slice(0, 19).replace('T', ' ')} UTC`

/** A text as one argument of a shell, whatever is in it. */
export function shellWord(text: string): string {
  if (/^[\w.:@%+=,/][\w.:@%+=,/-]*$/.test(text)) return text
  return `${text.startsWith('-') ? '-- ' : ''}'${plain(text).replaceAll("'", "'\\''")}'`
}
