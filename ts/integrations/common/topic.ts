import { createHash } from 'node:crypto'
import type { Namespace } from '../../namespace.ts'

/** Maximum length of a topic plus its namespace's name, in bytes. */
const TOPIC_BYTES_MAX = 246

/**
 * Maps any name to a valid topic. A name that is empty, too long or not well-formed UTF-16 is replaced by
 * its hash.
 */
export function topicOf(space: Namespace, name: string): string {
  if (typeof name !== 'string') return name
  const bytesMax = TOPIC_BYTES_MAX - Buffer.byteLength(space.name)
  const isValid = name.isWellFormed()
  if (isValid && name !== '' && Buffer.byteLength(name) <= bytesMax) return name
  return `#${createHash('sha256')
    .update(name, isValid ? 'utf8' : 'utf16le')
    .digest('base64url')}`
}
