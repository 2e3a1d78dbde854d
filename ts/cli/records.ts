// Splits a file into JSON objects without holding the whole file in memory. Besides JSON Lines, it accepts
// the formats that editors and `jq` produce: indented objects, an array, comment lines, any line endings, and
// UTF-16.
import { messageOf } from '../common/errors.js'
import { plain } from '../common/plain.js'
import { CommandFailed } from './args.js'
import type { InputFile } from './data-file.js'

/**
 * Maximum characters of one JSON object. This is enough for the largest value that a member can accept, in
 * base64.
 */
const RECORD_LENGTH_MAX = 24 << 20
/** Lines between objects that carry no data: comments and Markdown fences. */
const IGNORED_LINE = /^(?:#|\/\/|\/\*.*\*\/\s*$|```|~~~)/
/**
 * Matches the characters that the parser must handle inside a JSON string. Searching for them is much faster
 * than visiting each character.
 */
const STRING_STOP = /["\\\r\n]/g

/** One top-level object of a file. */
export interface JsonRecord {
  /** The line number on which the object starts, counted from 1. */
  readonly line: number
  readonly text: string
  readonly fields: Readonly<Record<string, unknown>>
}

/** The error for a line of the input. */
export const lineError = (line: number, message: string): CommandFailed =>
  new CommandFailed(`line ${line}: ${message}`)

class JsonObjectSplitter {
  line = 1
  #previousChar = ''
  /**
   * Where the parser is: between objects (`gap`), in an object, a string or an escape, or in a line that is
   * not JSON (`text`).
   */
  #mode: 'gap' | 'object' | 'string' | 'escape' | 'text' = 'gap'
  #depth = 0
  /** The line on which the top-level array was opened; undefined outside such an array. */
  #arrayLine: number | undefined
  #startLine = 0
  /** The part of the current object or non-JSON line that arrived in earlier chunks. */
  #pendingText = '';

  *push(chunk: string): Generator<JsonRecord> {
    let from = 0
    for (let at = 0; at < chunk.length; at++) {
      if (this.#mode === 'string') {
        STRING_STOP.lastIndex = at
        if (!STRING_STOP.test(chunk)) break
        at = STRING_STOP.lastIndex - 1
      }
      const char = chunk.charAt(at)
      const isBreak = char === '\n' || char === '\r'
      switch (this.#mode) {
        case 'string':
          if (isBreak) throw lineError(this.line, 'a string has no closing quote; write a line break as \\n')
          if (char === '"') this.#mode = 'object'
          else if (char === '\\') this.#mode = 'escape'
          break
        case 'escape':
          this.#mode = 'string'
          break
        case 'object':
          if (char === '"') this.#mode = 'string'
          else if (char === '{') this.#depth++
          else if (char === '}' && --this.#depth === 0)
            yield this.#parseRecord(this.#takePendingText(chunk.slice(from, at + 1)))
          break
        case 'text':
          if (isBreak) this.#skipIgnoredLine(this.#takePendingText(chunk.slice(from, at)))
          break
        case 'gap':
          from = at
          if (!isBreak) this.#handleCharBetweenObjects(char)
      }
      if (isBreak && !(char === '\n' && this.#previousChar === '\r')) this.line++
      this.#previousChar = char
    }
    if (this.#mode !== 'gap') this.#pendingText += chunk.slice(from)
    if (this.#pendingText.length > RECORD_LENGTH_MAX)
      throw lineError(this.#startLine, 'the object is longer than 24 MiB, or has no closing brace')
  }

  end(): void {
    if (this.#mode === 'text') this.#skipIgnoredLine(this.#takePendingText(''))
    if (this.#mode !== 'gap')
      throw lineError(this.#startLine, 'the object has no closing brace; is the file truncated?')
    if (this.#arrayLine !== undefined)
      throw lineError(this.#arrayLine, 'the array has no closing bracket; is the file truncated?')
  }

  #handleCharBetweenObjects(char: string): void {
    this.#startLine = this.line
    if (char === '{') [this.#mode, this.#depth] = ['object', 1]
    else if (char === '[' && this.#arrayLine === undefined) this.#arrayLine = this.line
    else if (char === ']' && this.#arrayLine !== undefined) this.#arrayLine = undefined
    // Skip commas and white space. `trim` also removes byte order marks, which occur mid-file if files were
    // concatenated.
    else if (char !== ',' && char.trim() !== '') this.#mode = 'text'
  }

  #takePendingText(end: string): string {
    const text = this.#pendingText + end
    this.#pendingText = ''
    this.#mode = 'gap'
    return text
  }

  #skipIgnoredLine(text: string): void {
    if (IGNORED_LINE.test(text)) return
    throw lineError(this.#startLine, `expected a JSON object, got: ${plain(text.slice(0, 60))}`)
  }

  #parseRecord(text: string): JsonRecord {
    try {
      return { line: this.#startLine, text, fields: JSON.parse(text) }
    } catch (error) {
      const reason = messageOf(error).replace(/ \(line \d+ column \d+\)$/, '')
      throw lineError(this.#startLine, `the object is not valid JSON: ${plain(reason)}`)
    }
  }
}

/**
 * Detects a file's text encoding from its first four bytes. JSON starts with ASCII, so UTF-16 is recognisable
 * even without a byte order mark.
 */
function detectEncoding(start: Buffer): string {
  const hex = start.toString('hex', 0, 4)
  if (hex.startsWith('1f8b'))
    throw new CommandFailed('the file is compressed: pipe it through gunzip, and pass - as the file')
  if (/^(?:0000|....0000)/.test(hex))
    throw new CommandFailed('the file is UTF-32 or binary: save it as UTF-8')
  if (/^(?:fffe|..00)/.test(hex)) return 'utf-16le'
  return /^(?:feff|00)/.test(hex) ? 'utf-16be' : 'utf-8'
}

/** Yields the JSON objects of a file. Throws `CommandFailed` with the line number of the first error. */
export async function* readRecords(chunks: ReturnType<InputFile>): AsyncGenerator<JsonRecord, void> {
  const splitter = new JsonObjectSplitter()
  let decoder: InstanceType<typeof TextDecoder> | undefined
  let start = Buffer.alloc(0)
  function* split(bytes: Uint8Array, stream: boolean): Generator<JsonRecord> {
    decoder ??= new TextDecoder(detectEncoding(start), { fatal: true })
    let text: string
    try {
      text = decoder.decode(bytes, { stream })
    } catch {
      // Find the line of the first invalid character. Skip up to three replacement characters at the start,
      // which may be the rest of a valid character from the previous chunk.
      const [valid = ''] =
        /^\ufffd{0,3}[^\ufffd]*/.exec(new TextDecoder(decoder.encoding).decode(bytes)) ?? []
      const line = splitter.line + (valid.match(/\r\n?|\n/g)?.length ?? 0)
      throw lineError(line, `the text is not valid ${decoder.encoding.toUpperCase()}: save the file as UTF-8`)
    }
    yield* splitter.push(text)
  }
  for await (const chunk of chunks) {
    if (decoder === undefined) start = Buffer.concat([start, chunk])
    if (start.length >= 4) yield* split(decoder === undefined ? start : chunk, true)
  }
  yield* split(decoder === undefined ? start : Buffer.alloc(0), false)
  splitter.end()
}
