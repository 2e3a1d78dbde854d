import type { IncomingMessage } from '@hocuspocus/server'
import { attempt } from '../../common/errors.js'
import { isRecord } from '../../common/shapes.js'
import { values } from '../common/values.js'

/** The types of Hocuspocus messages that servers send each other. */
const SYNC = 0
const AWARENESS = 1
const QUERY_AWARENESS = 3
const SYNC_REPLY = 4
const BROADCAST_STATELESS = 6
/** The first and last of the steps of a sync message. Between them is the answer to a state vector. */
export const STATE_VECTOR = 0
export const UPDATE = 2
/** A larger context is not sent, because it accompanies every change. */
const CONTEXT_BYTES_MAX = 4_096

/** Reads a message to its end. Returns the step of a sync message, and the context that follows it. Throws if the message is malformed. */
export function inspect(message: IncomingMessage, bytes: Buffer): { step?: number; context?: Buffer } {
  message.readVarString()
  const type = message.readVarUint()
  const step = type === SYNC || type === SYNC_REPLY ? message.readVarUint() : undefined
  const isKnown =
    step === undefined ? [AWARENESS, QUERY_AWARENESS, BROADCAST_STATELESS].includes(type) : step <= UPDATE
  // Everything but a query ends with a length and that many bytes.
  const length = type === QUERY_AWARENESS ? 0 : message.readVarUint()
  const end = message.decoder.pos + length
  if (!isKnown || end > bytes.length) throw new Error('malformed message')
  if (step === undefined) return {}
  return end < bytes.length ? { step, context: Buffer.from(bytes.subarray(end)) } : { step }
}

/** Appends a context to a sync message. Hocuspocus ignores bytes after a message, so members that expect none still apply it. */
export function withContext(message: Uint8Array, context: Uint8Array | undefined): Buffer {
  return Buffer.concat(context === undefined ? [message] : [message, context])
}

/** The context of the connection that made a change, encoded. Undefined if it is empty, too large or cannot be encoded. */
export function contextOf(origin: unknown): Uint8Array | undefined {
  if (!isRecord(origin)) return undefined
  // In version 3 the origin is the connection itself.
  const { context } = isRecord(origin.connection) ? origin.connection : origin
  if (!isRecord(context) || Object.keys(context).length === 0) return undefined
  const bytes = attempt(() => values.encode(context))
  return bytes !== undefined && bytes.length <= CONTEXT_BYTES_MAX ? bytes : undefined
}
