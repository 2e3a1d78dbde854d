import { isUtf8 } from 'node:buffer'
import type { RawMessage } from '../addon/reader.ts'

/**
 * Topic of a message that is wrapped with its trace context. `crates/messages/src/context.rs` writes the
 * envelope.
 */
export const CONTEXT_TOPIC = '\0hearsay/context\0'

/** A message with its trace context, which has not been validated yet. */
export interface Incoming extends RawMessage {
  context?: string | undefined
  /** Set for a message from `send`, as opposed to `broadcast`. */
  isDirect?: true
}

/** The message inside an envelope; undefined if the envelope is malformed. */
export function unwrap<M extends Incoming>(message: M): M | undefined {
  const { bytes } = message
  if (bytes.length < 2) return undefined
  const contextEnd = 2 + bytes.readUInt16LE(0)
  if (bytes.length < contextEnd + 2) return undefined
  const topicEnd = contextEnd + 2 + bytes.readUInt16LE(contextEnd)
  const topic = bytes.subarray(contextEnd + 2, topicEnd)
  if (bytes.length < topicEnd || !isUtf8(topic)) return undefined
  const context = bytes.toString('latin1', 2, contextEnd)
  return { ...message, context, topic: topic.toString(), bytes: bytes.subarray(topicEnd) }
}
