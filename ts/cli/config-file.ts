// Reads the JSON files of `--config`. No error quotes a file, which may hold encryption keys.
import { messageOf } from '../common/errors.js'
import { UsageError } from './args.js'
import { readExactText } from './text-file.js'

/** Options by name, before validation. */
export type Options = Readonly<Record<string, unknown>>

/** Whether a value is a group of options, such as `gossip`. */
export const isGroup = (value: unknown): value is Options =>
  typeof value === 'object' && value !== null && !Array.isArray(value)

const BACKSLASH_HINT = 'write each backslash twice, or use forward slashes'
const SYNTAX_HINT = 'JSON needs double quotes, and allows no comments or trailing commas'

function hasUnexpectedToken(text: string): boolean {
  try {
    JSON.parse(text)
    return false
  } catch (error) {
    return messageOf(error).startsWith('Unexpected token')
  }
}

/** The parser gives no position for an unexpected token, so search for the shortest prefix that has it. */
function positionOfUnexpectedToken(text: string): number {
  let [validLength, invalidLength] = [0, text.length]
  while (invalidLength - validLength > 1) {
    const middle = Math.floor((validLength + invalidLength) / 2)
    if (hasUnexpectedToken(text.slice(0, middle))) invalidLength = middle
    else validLength = middle
  }
  return validLength
}

/** The index at which `text` stops being JSON; undefined if the parser's message does not tell. */
function positionOfError(text: string, message: string): number | undefined {
  if (message.startsWith('Unexpected token')) return positionOfUnexpectedToken(text)
  if (message.startsWith('Unexpected end')) return text.trimEnd().length
  const [, position] = / at position (\d+)/.exec(message) ?? []
  return position === undefined ? undefined : Number(position)
}

/** Whether a backslash starts no JSON escape sequence, as in a Windows path. */
function hasInvalidEscape(text: string): boolean {
  const withoutEscapedBackslashes = text.replaceAll('\\\\', '')
  return /\\(?!["/bfnrt]|u[\da-fA-F]{4})/.test(withoutEscapedBackslashes)
}

function describeSyntaxError(text: string, message: string): string {
  const position = positionOfError(text, message)
  const place = position === undefined ? '' : ` in line ${text.slice(0, position).split('\n').length}`
  return `the file is not valid JSON${place}; ${hasInvalidEscape(text) ? BACKSLASH_HINT : SYNTAX_HINT}`
}

function parseOptions(text: string): Options {
  let options: unknown
  try {
    options = JSON.parse(text)
  } catch (error) {
    throw new Error(describeSyntaxError(text, messageOf(error)))
  }
  if (!isGroup(options)) throw new Error('the file must contain a JSON object')
  // "C:\temp" is valid JSON, in which `\t` is a tab.
  if (isGroup(options.storage) && /[\b\f\n\r\t]/.test(String(options.storage.path)))
    throw new Error(`storage.path contains a control character; ${BACKSLASH_HINT}`)
  return options
}

/** Reads a file with one JSON object, in UTF-8 or UTF-16. Throws a `UsageError` that names the file. */
export function readConfigFile(path: string): Options {
  try {
    const text = readExactText(path)
    if (text === undefined) throw new Error('the file has an unknown encoding: save it as UTF-8')
    return parseOptions(text)
  } catch (error) {
    throw new UsageError(`--config ${path}: ${messageOf(error)}`)
  }
}
