// Reads values from stdin, and recognises input that was probably meant differently.
import { attempt } from '../common/errors.ts'
import { plain } from '../common/plain.ts'
import { UsageError } from './args.ts'
import { readExactText } from './text-file.ts'

/** Prints a warning to stderr. */
export const warn = (text: string): void => void process.stderr.write(`hearsay: warning: ${text}\n`)

/**
 * Whether text that does not parse was probably meant as JSON. Shells strip the quotes from `{"on":true}`,
 * and damaged files have stray commas.
 */
export const isBrokenJson = (text: string): boolean => /^\s*(?:\{.*\}|\[.*\]|[{[]\s*["{[].*)\s*$/s.test(text)

const isJson = (text: string): boolean => attempt(() => JSON.parse(text)) !== undefined

/**
 * Whether text is JSON inside single quotes. On Windows, cmd.exe passes the single quotes on to the program,
 * and the double quotes inside them get removed.
 */
function isQuotedJson(text: string): boolean {
  const [, inner] = /^\s*'(.*)'\s*$/s.exec(text) ?? []
  return inner !== undefined && (isBrokenJson(inner) || isJson(inner))
}

/** Whether text that does not parse contains JSON after a comment or title, or in a Markdown fence. */
function containsWrappedJson(text: string): boolean {
  const lines = text.split(/\r\n?|\n/).filter((line) => !/^\s*(?:\/\/|#|```|~~~)/.test(line))
  if (isJson(lines.join('\n'))) return true
  const first = lines.findIndex((line) => /^\s*(?:\/\*.*\*\/\s*)?[{[]/.test(line))
  if (first < 0) return false
  const rest = lines.slice(first).join('\n')
  const end = Math.max(rest.lastIndexOf('}'), rest.lastIndexOf(']')) + 1
  // Words after the bracket indicate prose, such as `[ ] to do` or `[1] a footnote`.
  return !/^ *\w/.test(rest.slice(end)) && isJson(rest.slice(rest.search(/[{[]/), end))
}

/** Reads stdin without its final newline. Rejects invalid text, which would be corrupted when stored. */
export function readStdin(): string {
  const text = readExactText(0)
  // UTF-32 begins with the byte order mark of UTF-16 and a NUL character.
  if (text === undefined || text.startsWith('\0'))
    throw new UsageError(
      'stdin is neither UTF-8 nor UTF-16 with a byte order mark: encode binary data as base64',
    )
  return text.replace(/\r?\n$/, '')
}

/** Returns why text that is not JSON looks like a mistake, such as empty input or wrongly quoted JSON. */
function describeSuspiciousText(text: string, isStdin: boolean): string | undefined {
  if (isStdin && text.trim() === '') return 'stdin is empty'
  // In lower case, `none` is an ordinary word and not a literal of another language.
  if (/^\s*(?:true|false|null|none|nil|undefined)\s*$/i.test(text) && text.trim() !== 'none')
    return `the value would be the text ${JSON.stringify(text.trim())}, which is truthy. JSON has true, false and null, in lower case`
  if (text.includes('\0')) return 'the value has NUL characters, like UTF-16 without a byte order mark'
  if (isQuotedJson(text))
    return 'the value is JSON inside single quotes. cmd.exe does not remove them: write "{\\"on\\":true}" there'
  if (containsWrappedJson(text)) return 'the value is JSON with a comment, a fence or other text around it'
  return undefined
}

/** Throws a `UsageError` if a value that would be taken as text looks like a mistake. */
export function rejectSuspiciousText(text: string, isStdin: boolean): void {
  const reason = describeSuspiciousText(text, isStdin)
  if (reason !== undefined) throw new UsageError(`${reason}. Pass --string to use this text as it is`)
}

/** Warns if a key prefix looks like a pattern, such as `flags/*`. */
export function warnOfPattern(prefix: string): void {
  const at = prefix.search(/[*?]/)
  if (at < 0) return
  const remedy = at === 0 ? 'Omit it for all keys.' : `Try '${plain(prefix.slice(0, at))}'.`
  warn(`'${plain(prefix)}' is a prefix, not a pattern, so ${prefix[at]} matches only itself. ${remedy}`)
}
