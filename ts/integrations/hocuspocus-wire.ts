import type { IncomingMessage } from '@hocuspocus/server'
import { attempt } from '../common/errors.js'
import { isRecord } from '../common/shapes.js'
import { values } from './values.js'

/** The types of Hocuspocus messages that servers send each other. */
const SYNC = 0
const AWARENESS = 1
const QUERY_AWARENESS = 3
const SYNC_REPLY = 4
const BROADCAST_STATELESS = 6
/** The sync steps are 0 (a state vector), 1 (the answer to it) and 2 (an update). */
const UPDATE = 2
/** A larger context is not sent, because it accompanies every change. */
const CONTEXT_BYTES_MAX = 4_096

/** Reads a message to its end, and returns the context that follows a sync message, if any. Throws if the message is malformed. */
export function inspect(message: IncomingMessage, bytes: Buffer): { context?: Buffer; isUpdate: boolean } {
  message.readVarString()
  const type = message.readVarUint()
  const isSync = type === SYNC || type === SYNC_REPLY
  const step = isSync ? message.readVarUint() : 0
  const isKnown = isSync ? step <= UPDATE : [AWARENESS, QUERY_AWARENESS, BROADCAST_STATELESS].includes(type)
  // Everything but a query ends with a length and that many bytes.
  const length = type === QUERY_AWARENESS ? 0 : message.readVarUint()
  const end = message.decoder.pos + length
  if (!isKnown || end > bytes.length) throw new Error('malformed message')
  const isUpdate = step === UPDATE
  return isSync && end < bytes.length ? { context: Buffer.from(bytes.subarray(end)), isUpdate } : { isUpdate }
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
