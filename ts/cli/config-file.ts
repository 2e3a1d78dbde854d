// Reads the JSON files of `--config`. No error quotes a file, which may hold encryption keys.
import { attempt, messageOf } from '../common/errors.js'
import { isRecord } from '../common/shapes.js'
import { UsageError } from './args.js'
import { readExactText, UNKNOWN_ENCODING } from './text-file.js'

/** Options by name, before validation. */
export type Options = Readonly<Record<string, unknown>>

const BACKSLASH_HINT = 'write each backslash twice, or use forward slashes'
const SYNTAX_HINT = 'JSON needs double quotes, and allows no comments or trailing commas'

function parseOptions(text: string): Options {
  const options: unknown = attempt(() => JSON.parse(text))
  if (options === undefined)
    throw new Error(`the file is not valid JSON. ${SYNTAX_HINT}. In a Windows path, ${BACKSLASH_HINT}`)
  if (!isRecord(options)) throw new Error('the file must contain a JSON object')
  // "C:\temp" is valid JSON, in which `\t` is a tab.
  if (isRecord(options.storage) && /[\b\f\n\r\t]/.test(String(options.storage.path)))
    throw new Error(`storage.path contains a control character; ${BACKSLASH_HINT}`)
  return options
}

/** Reads a file with one JSON object, in UTF-8 or UTF-16. Throws a `UsageError` that names the file. */
export function readConfigFile(path: string): Options {
  try {
    const text = readExactText(path)
    if (text === undefined || text.includes('\0')) throw new Error(UNKNOWN_ENCODING)
    return parseOptions(text)
  } catch (error) {
    throw new UsageError(`--config ${path}: ${messageOf(error)}`)
  }
}
