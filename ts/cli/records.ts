// Reads the JSON objects of a file: JSON Lines without holding the file in memory, or one JSON array.
import { attempt } from '../common/errors.ts'
import { isRecord } from '../common/shapes.ts'
import { CommandFailed } from './args.ts'
import type { InputFile } from './data-file.ts'
import { decodeValidLines, lastLineOf, lineError, parseJson, UNKNOWN_ENCODING } from './json-file.ts'
import { decoderFor } from './text-file.ts'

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

/** Yields the text of a file in pieces. At a line with invalid bytes, it yields undefined. */
async function* decode(chunks: Chunks): AsyncGenerator<string | undefined> {
  let decoder: ReturnType<typeof decoderFor> | undefined
  let start: Uint8Array = new Uint8Array()
  function* piecesOf(bytes: Uint8Array, isLast: boolean): Generator<string | undefined> {
    decoder ??= decoderFor(bytes, true)
    const { text, isValid } = decodeValidLines(decoder, bytes, isLast)
    yield text
    if (!isValid) yield undefined
  }
  for await (const chunk of chunks) {
    // A pipe can deliver less than a byte order mark.
    if (decoder === undefined) start = Buffer.concat([start, chunk])
    if (start.length >= 2) yield* piecesOf(decoder === undefined ? start : chunk, false)
  }
  yield* piecesOf(decoder === undefined ? start : new Uint8Array(), true)
}

/** Yields the lines of a text, in groups. `node:readline` is no option: it also splits at U+2028, which JSON allows. */
async function* splitLines(pieces: AsyncIterable<string | undefined>): AsyncGenerator<string[]> {
  /** The text after the last line end, which the next piece continues. */
  let openLine = ''
  let linesYielded = 0
  let endedInReturn = false
  for await (const piece of pieces) {
    const lineNumber = linesYielded + 1
    if (piece === undefined) throw lineError(lineNumber, UNKNOWN_ENCODING)
    if (piece === '') continue
    // A CRLF that spans two pieces is one line end, and its CR has already closed the line.
    const completesCrlf = endedInReturn && piece.startsWith('\n')
    endedInReturn = piece.endsWith('\r')
    const lines = (completesCrlf ? piece.slice(1) : piece).split(/\r\n?|\n/)
    lines[0] = openLine + lines[0]
    // Only the first line can grow beyond the size of a piece.
    if (lines[0].length > LINE_LENGTH_MAX) throw lineError(lineNumber, 'the line is longer than 24 MiB')
    openLine = lines.pop() ?? ''
    linesYielded += lines.length
    yield lines
  }
  yield [openLine]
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
        throw lineError(
          line,
          'expected one whole JSON object on each line (JSON Lines), without comments, trailing commas or NaN. Convert indented objects with: jq -c . FILE',
        )
      yield { line, text, fields }
    }
  }
}

/** Reads a file that is one JSON array; undefined if the file does not begin with a bracket. */
export async function readArray(chunks: Chunks): Promise<{ text: string; elements: unknown[] } | undefined> {
  let [text, hasBegun] = ['', false]
  for await (const piece of decode(chunks)) {
    if (piece === undefined) throw lineError(lastLineOf(text), UNKNOWN_ENCODING)
    // Leading line ends stay for the line numbers. The parser rejects other white space, such as a byte order mark.
    text += hasBegun ? piece : piece.replace(/^\s+/, (space) => space.replace(/[^\r\n]/g, ''))
    if (!hasBegun && /^\s*[^\s[]/.test(piece)) return undefined
    hasBegun ||= piece.includes('[')
    if (text.length > ARRAY_LENGTH_MAX)
      throw new CommandFailed("the array is longer than 128 MiB: convert it to JSON Lines, with jq -c '.[]'")
  }
  if (!hasBegun) return undefined
  const invalid =
    'the file begins an array, but is not valid JSON: it may be truncated, or have comments, trailing commas or NaN'
  return { text, elements: parseJson(text, invalid) as unknown[] }
}
