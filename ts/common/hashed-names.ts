import { createHash } from 'node:crypto'

/** Maximum bytes of a key or tag that is used unhashed. */
const NAME_BYTES_MAX = 256

/**
 * Turns arbitrary text into a valid key or tag, because libraries build keys from user input. Text that
 * exceeds `bytesMax` or is not well-formed is replaced by its hash.
 */
export function nameOf(text: string, bytesMax: number = NAME_BYTES_MAX): string {
  if (text.isWellFormed() && Buffer.byteLength(text) <= bytesMax) return text
  return `#${createHash('sha256').update(text, 'utf16le').digest('base64url')}`
}

/** Whether {@link nameOf} produced this name by hashing, so that the original text is lost. */
export const isHash = (name: string): boolean => /^#[\w-]{43}$/.test(name)
