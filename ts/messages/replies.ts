// What the caller of a request or a query makes of a reply.

import type { RawAnswer } from '../addon/reader.js'
import { fromNative, HearsayError } from '../common/errors.js'
import { responderError } from './cause.js'
import { decodeNamed, type Topic } from './handlers.js'
import { type Reply, Status } from './requests.js'

// Answers to queries have the first three statuses of {@link Status}, and these two in place of its others.

/** The answer was lost or did not come in time. The same number is in `crates/addon/src/events.rs`. */
export const QUERY_LOST = 3
/** The member left or died before it answered. */
export const QUERY_GONE = 4

/**
 * The text of the error by which a query learns that the queue of a responder is full. The zero keeps it apart from what a responder
 * throws.
 */
export const QUERY_BUSY = 'too many requests run here\0'

/** What one member answered to a query, or why it did not. */
export type Answer<V = unknown> =
  | { from: string; value: V; error?: undefined }
  | { from: string; error: HearsayError; value?: undefined }

/** Decodes an answer. The error of a wrong one has `mayHaveRun`, as the responder has run. */
function decodeAnswer({ codec, short }: Topic, from: string, bytes: Uint8Array): unknown {
  try {
    const buffer = Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes)
    return decodeNamed(codec, () => `the answer of ${from} to '${short}'`, buffer)
  } catch (error) {
    const { code, message, cause } = fromNative(error)
    throw new HearsayError(code, message, { cause, mayHaveRun: true })
  }
}

/** Turns a reply into the value with which a request resolves, or throws the error with which it rejects. */
export function readReply(member: string, topic: Topic, { status, bytes }: Reply): unknown {
  const mayHaveRun = true
  switch (status) {
    case Status.ok:
      return decodeAnswer(topic, member, bytes)
    case Status.none:
      throw new HearsayError('ERR_HEARSAY_NO_ANSWER', `${member} has no responder for '${topic.short}'`)
    case Status.failed:
      throw responderError(Buffer.from(bytes))
    case Status.left:
      throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', `${member} leaves`)
    case Status.busy:
      throw new HearsayError('ERR_HEARSAY_BUSY', `too many requests run at ${member}`)
    default: {
      const message = `the answer of ${member} to '${topic.short}' was lost`
      throw new HearsayError('ERR_HEARSAY_TIMEOUT', message, { mayHaveRun })
    }
  }
}

/** Turns an answer to a query into its value or its error. */
export function readAnswer(topic: Topic, timeoutMs: number, { from, status, bytes }: RawAnswer): Answer {
  if (status === Status.ok || status === Status.failed) {
    const isBusy = status === Status.failed && bytes.toString('utf8') === QUERY_BUSY
    try {
      return { from, value: readReply(from, topic, { status: isBusy ? Status.busy : status, bytes }) }
    } catch (error) {
      return { from, error: fromNative(error) }
    }
  }
  const message =
    status === QUERY_GONE
      ? `${from} left or died before it answered`
      : `no answer of ${from} within ${timeoutMs} ms`
  return { from, error: new HearsayError('ERR_HEARSAY_NO_ANSWER', message, { mayHaveRun: true }) }
}
