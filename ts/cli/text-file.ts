// Reads text in UTF-8, or in UTF-16 with a byte order mark, which `>` in Windows PowerShell writes.
import { readFileSync } from 'node:fs'
import { attempt } from '../common/errors.ts'

function encodingOf([first, second]: Uint8Array): string {
  if (first === 0xff && second === 0xfe) return 'utf-16le'
  return first === 0xfe && second === 0xff ? 'utf-16be' : 'utf-8'
}

/** The decoder for a text whose first two or more bytes are `start`. With `fatal`, it throws for invalid bytes. */
export const decoderFor = (start: Uint8Array, fatal: boolean): InstanceType<typeof TextDecoder> =>
  new TextDecoder(encodingOf(start), { fatal })

/** Reads a text file. Pass 0 to read stdin. Invalid bytes become U+FFFD. */
export function readText(file: string | number): string {
  const bytes = readFileSync(file)
  return decoderFor(bytes, false).decode(bytes)
}

/** Reads a text file like {@link readText}, but returns undefined if it contains invalid bytes. */
export function readExactText(file: string | number): string | undefined {
  const bytes = readFileSync(file)
  return attempt(() => decoderFor(bytes, true).decode(bytes))
}
