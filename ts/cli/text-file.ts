// Reads text files in UTF-8 or UTF-16. Editors and shells on Windows add a byte order mark, and `>` in
// Windows PowerShell writes UTF-16.
import { readFileSync } from 'node:fs'
import { attempt } from '../common/errors.js'

function decode(bytes: Buffer, fatal: boolean): string {
  const mark = bytes.length > 2 ? bytes.readUInt16BE() : 0
  const isUtf16 = mark === 0xfffe || mark === 0xfeff
  // Convert big-endian UTF-16 first, because builds of Node.js without full ICU decode only little-endian.
  if (mark === 0xfeff && bytes.length % 2 === 0) bytes.swap16()
  return new TextDecoder(isUtf16 ? 'utf-16le' : 'utf-8', { fatal }).decode(bytes)
}

/**
 * Reads a text file in UTF-8, or in UTF-16 with a byte order mark. Pass 0 to read stdin. Invalid bytes become
 * U+FFFD.
 */
export function readText(file: string | number): string {
  return decode(readFileSync(file), false)
}

/** Reads a text file like {@link readText}, but returns undefined if it contains invalid bytes. */
export function readExactText(file: string | number): string | undefined {
  const bytes = readFileSync(file)
  const isUtf32 = bytes.length >= 4 && bytes.readUInt32BE() === 0xfffe0000
  return isUtf32 ? undefined : attempt(() => decode(bytes, true))
}
