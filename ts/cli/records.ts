// Reads the JSON objects of a file: JSON Lines without holding the file in memory, or one JSON array.
import { attempt } from '../common/errors.js'
import { isRecord } from '../common/shapes.js'
import { CommandFailed } from './args.js'
import type { InputFile } from './data-file.js'
import { decoderFor, UNKNOWN_ENCODING } from './text-file.js'

/** Maximum characters of one line. This is enough for the largest value that a member can accept, in base64. */
const LINE_LENGTH_MAX = 24 << 20
/** Maximum characters of an array, which is parsed as a whole. */
const ARRAY_LENGTH_MAX = 128 << 20

type Chunks = ReturnType<InputFile>
type Fields = Readonly<Record<string, unknown>>

/** One line of a file in JSON Lines. */
export interface JsonRecord {
  /** The line number, counted from 1. */
  readonly line: number
  readonly text: string
  readonly fields: Fields
}

/** The error for a line of the input. */
export const lineError = (line: number, message: string): CommandFailed =>
  new CommandFailed(`line ${line}: ${message}`)

/** Yields the text of a file in pieces. */
async function* decode(chunks: Chunks): AsyncGenerator<string> {
  let decoder: ReturnType<typeof decoderFor> | undefined
  let start: Uint8Array = new Uint8Array()
  const textOf = (bytes: Uint8Array, stream: boolean): string => {
    decoder ??= decoderFor(bytes, true)
    const text = attempt(() => decoder?.decode(bytes, { stream }))
    // UTF-32, and UTF-16 without a byte order mark, decode to NUL characters, which JSON never has.
    if (text === undefined || text.includes('\0')) throw new CommandFailed(UNKNOWN_ENCODING)
    return text
  }
  for await (const chunk of chunks) {
    // A pipe can deliver less than a byte order mark.
    if (decoder === undefined) start = Buffer.concat([start, chunk])
    if (start.length >= 2) yield textOf(decoder === undefined ? start : chunk, true)
  }
  yield textOf(decoder === undefined ? start : new Uint8Array(), false)
}

/** Yields the lines of a text, in groups. `node:readline` is no option: it also splits at U+2028, which JSON allows. */
async function* splitLines(pieces: AsyncIterable<string>): AsyncGenerator<string[]> {
  let [rest, count, endsInReturn] = ['', 0, false]
  for await (const piece of pieces) {
    if (piece === '') continue
    const lines = (endsInReturn && piece.startsWith('\n') ? piece.slice(1) : piece).split(/\r\n?|\n/)
    endsInReturn = piece.endsWith('\r')
    lines[0] = rest + lines[0]
    if (lines[0].length > LINE_LENGTH_MAX) throw lineError(count + 1, 'the line is longer than 24 MiB')
    rest = lines.pop() ?? ''
    count += lines.length
    yield lines
  }
  yield [rest]
}

/** Yields the objects of a file in JSON Lines. Throws `CommandFailed` at the first line that is neither one nor blank. */
export async function* readRecords(chunks: Chunks): AsyncGenerator<JsonRecord, void> {
  let line = 0
  for await (const lines of splitLines(decode(chunks))) {
    for (const untrimmed of lines) {
      line++
      // This also removes byte order marks, which occur mid-file if files were concatenated.
      const text = untrimmed.trim()
      if (text === '') continue
      // The parser's own message would quote the file, which may hold secrets.
      const fields: unknown = attempt(() => JSON.parse(text))
      if (!isRecord(fields))
        throw lineError(line, 'expected one whole JSON object on each line (JSON Lines), without comments')
      yield { line, text, fields }
    }
  }
}

/** Reads a file that is one JSON array; undefined if the file does not begin with a bracket. */
export async function readArray(chunks: Chunks): Promise<{ text: string; elements: unknown[] } | undefined> {
  let text = ''
  for await (const piece of decode(chunks)) {
    const isFirst = text === ''
    text += isFirst ? piece.trimStart() : piece
    if (isFirst && /^[^[]/.test(text)) return undefined
    if (text.length > ARRAY_LENGTH_MAX)
      throw new CommandFailed("the array is longer than 128 MiB: convert it to JSON Lines, with jq -c '.[]'")
  }
  if (text === '') return undefined
  const elements: unknown[] | undefined = attempt(() => JSON.parse(text))
  if (elements !== undefined) return { text, elements }
  throw new CommandFailed(
    'the file begins an array, but is not valid JSON: it may be truncated, or have comments',
  )
}
