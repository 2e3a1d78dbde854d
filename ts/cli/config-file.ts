// Reads the JSON files of `--config`. No error quotes a file, which may hold encryption keys.
import { readFileSync } from 'node:fs'
import { messageOf } from '../common/errors.ts'
import { isRecord } from '../common/shapes.ts'
import { UsageError } from './args.ts'
import { decodeValidLines, lastLineOf, lineError, parseJson, UNKNOWN_ENCODING } from './json-file.ts'
import { decoderFor } from './text-file.ts'

/** Options by name, before validation. */
export type Options = Readonly<Record<string, unknown>>

const BACKSLASH_HINT = 'write each backslash twice, or use forward slashes'
const SYNTAX_HINT = 'JSON needs double quotes, and allows no comments or trailing commas'

function parseOptions(text: string): Options {
  const options = parseJson(
    text,
    `the file is not valid JSON. ${SYNTAX_HINT}. In a Windows path, ${BACKSLASH_HINT}`,
  )
  if (!isRecord(options)) throw new Error('the file must contain a JSON object')
  // "C:\temp" is valid JSON, in which `\t` is a tab.
  if (isRecord(options.storage) && /[\b\f\n\r\t]/.test(String(options.storage.path)))
    throw new Error(`storage.path contains a control character; ${BACKSLASH_HINT}`)
  return options
}

/** Reads a file with one JSON object, in UTF-8 or UTF-16. Throws a `UsageError` that names the file. */
export function readConfigFile(path: string): Options {
  try {
    const bytes = readFileSync(path)
    const { text, isValid } = decodeValidLines(decoderFor(bytes, true), bytes, true)
    if (!isValid) throw lineError(lastLineOf(text), UNKNOWN_ENCODING)
    return parseOptions(text)
  } catch (error) {
    throw new UsageError(`--config ${path}: ${messageOf(error)}`)
  }
}
