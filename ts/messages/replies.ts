// Turns the replies to requests and queries into values or errors.

import { Status } from '../addon/codes.ts'
import type { RawAnswer } from '../addon/reader.ts'
import { fromNative, HearsayError } from '../common/errors.ts'
import { withReason } from '../common/reasons.ts'
import { responderError } from './cause.ts'
import { decodeWithLazyLabel } from './handlers.ts'
import type { Reply } from './requests.ts'
import type { Topic } from './topic.ts'

/**
 * The status of a query's answer when the member left or died before it answered. The other statuses of such
 * answers are `QUERY_LOST`, `Status.ok`, `Status.none` and `Status.failed`.
 */
export const QUERY_GONE = 4

/**
 * The error text with which a member answers a query while its responder's queue is full. The NUL character
 * distinguishes this text from errors that responders throw.
 */
export const QUERY_BUSY = 'too many requests run here\0'

/** One member's answer to a query: a `value` or an `error`. */
export type Answer<V = unknown> =
  { from: string; value: V; error?: undefined } | { from: string; error: HearsayError; value?: undefined }

/** Decodes a responder's answer. A decoding error has `mayHaveRun` set, because the responder has run. */
function decodeAnswer({ codec, short }: Topic, from: string, bytes: Uint8Array): unknown {
  try {
    const buffer = Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes)
    return decodeWithLazyLabel(codec, () => `the answer of ${from} to '${short}'`, buffer)
  } catch (error) {
    const { code, message, cause } = fromNative(error)
    throw new HearsayError(code, message, { cause, mayHaveRun: true })
  }
}

/** Returns the value of a reply, or throws the error that its status stands for. */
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
      throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', `${member} is leaving`)
    case Status.busy:
      throw new HearsayError('ERR_HEARSAY_BUSY', `too many concurrent requests at ${member}`)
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
      : `no answer from ${from} within ${timeoutMs} ms`
  const error = new HearsayError('ERR_HEARSAY_NO_ANSWER', message, { mayHaveRun: true })
  return {
    from,
    error: withReason(error, { is: status === QUERY_GONE ? 'member-gone' : 'no-answer-in-time' }),
  }
}
