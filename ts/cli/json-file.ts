// Decodes and parses JSON files. Errors name the line, and never quote the file.
import { attempt, messageOf } from '../common/errors.ts'
import { CommandFailed } from './args.ts'
import type { decoderFor } from './text-file.ts'

/** The error for a line of the input. */
export const lineError = (line: number, message: string): CommandFailed =>
  new CommandFailed(`line ${line}: ${message}`)

/** The error for a file in any other encoding. */
export const UNKNOWN_ENCODING =
  'the file is compressed, binary or in an unknown encoding: save it as UTF-8 text'

/** Yields the lines of `bytes` with their line ends. In UTF-16, other characters can end a piece too. */
function* splitAfterLineEnds(bytes: Uint8Array): Generator<Uint8Array> {
  let start = 0
  for (let end = 0; end < bytes.length;) {
    const byte = bytes[end++]
    if (byte !== 0x0a && byte !== 0x0d) continue
    // The second byte of a line end in UTF-16LE.
    if (bytes[end] === 0) end++
    yield bytes.subarray(start, end)
    start = end
  }
  yield bytes.subarray(start)
}

/**
 * Decodes the next bytes of a JSON file with a fatal decoder. If they are invalid, `text` stops before the first
 * invalid line, whose position the decoder itself does not report.
 */
export function decodeValidLines(
  decoder: ReturnType<typeof decoderFor>,
  bytes: Uint8Array,
  isLast: boolean,
): { text: string; isValid: boolean } {
  let text = ''
  for (const piece of splitAfterLineEnds(bytes)) {
    const line = attempt(() => decoder.decode(piece, { stream: true }))
    // UTF-32, and UTF-16 without a byte order mark, decode to NUL characters, which JSON never has.
    if (line === undefined || line.includes('\0')) return { text, isValid: false }
    text += line
  }
  return { text, isValid: !isLast || attempt(() => decoder.decode()) !== undefined }
}

/** The number of the line in which `text` ends, counted from 1. */
export function lastLineOf(text: string): number {
  let line = 1
  for (const _ of text.matchAll(/\r\n?|\n/g)) line++
  return line
}

/**
 * Parses JSON. Throws an error with `message`, after the line if the parser reports a position. The parser's own
 * message would quote the text, which may hold secrets.
 */
export function parseJson(text: string, message: string): unknown {
  try {
    return JSON.parse(text)
  } catch (error) {
    const [, position] = / JSON at position (\d+)(?: \(line \d+ column \d+\))?$/.exec(messageOf(error)) ?? []
    if (position === undefined) throw new CommandFailed(message)
    throw lineError(lastLineOf(text.slice(0, Number(position))), message)
  }
}
