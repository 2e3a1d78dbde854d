import type { IncomingMessage } from '@hocuspocus/server'
import { attempt } from '../../common/errors.ts'
import { isRecord } from '../../common/shapes.ts'
import { values } from '../common/values.ts'

/** The Hocuspocus message types that servers exchange. */
const SYNC = 0
const AWARENESS = 1
const QUERY_AWARENESS = 3
const SYNC_REPLY = 4
const BROADCAST_STATELESS = 6
/** Message types of the Yjs sync protocol. Type 1, the reply to a state vector, needs no constant here. */
export const STATE_VECTOR = 0
export const UPDATE = 2
/**
 * Maximum encoded size of a Hocuspocus connection context. A larger context is not forwarded, because it
 * would be sent with every change.
 */
const CONTEXT_BYTES_MAX = 4_096

/**
 * Validates a Hocuspocus message, and throws if it is malformed. For a sync message, returns its Yjs sync
 * type (`step`) and the author's connection context, if one is appended.
 */
export function inspectMessage(message: IncomingMessage, bytes: Buffer): { step?: number; context?: Buffer } {
  message.readVarString()
  const type = message.readVarUint()
  const step = type === SYNC || type === SYNC_REPLY ? message.readVarUint() : undefined
  const isKnown =
    step === undefined ? [AWARENESS, QUERY_AWARENESS, BROADCAST_STATELESS].includes(type) : step <= UPDATE
  // Every message except an awareness query ends with length-prefixed bytes.
  const length = type === QUERY_AWARENESS ? 0 : message.readVarUint()
  const end = message.decoder.pos + length
  if (!isKnown || end > bytes.length) throw new Error('malformed message')
  if (step === undefined) return {}
  return end < bytes.length ? { step, context: Buffer.from(bytes.subarray(end)) } : { step }
}

/**
 * Appends the author's encoded connection context to a sync message. Hocuspocus ignores trailing bytes, so it
 * can still apply the message.
 */
export function withContext(message: Uint8Array, context: Uint8Array | undefined): Buffer {
  return Buffer.concat(context === undefined ? [message] : [message, context])
}

/**
 * Encodes the context of the connection that made a change. Returns undefined if it is empty, too large or
 * cannot be encoded.
 */
export function encodeContext(origin: unknown): Uint8Array | undefined {
  if (!isRecord(origin)) return undefined
  // In Hocuspocus 3, the origin is the connection itself.
  const { context } = isRecord(origin.connection) ? origin.connection : origin
  if (!isRecord(context) || Object.keys(context).length === 0) return undefined
  const bytes = attempt(() => values.encode(context))
  return bytes !== undefined && bytes.length <= CONTEXT_BYTES_MAX ? bytes : undefined
}
