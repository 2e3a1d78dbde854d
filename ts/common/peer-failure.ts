import { codeOf, type HearsayError } from './errors.ts'

/**
 * Why a request to another member failed.
 *
 * | failure | meaning |
 * |---|---|
 * | `timeout` | The member did not answer in time. It may still run the request. |
 * | `busy` | A queue is full on either side. A later attempt can succeed. |
 * | `no-responder` | The member is live, but does not run the feature. |
 * | `gone` | The member is unknown, has died or has left. |
 * | `stopped` | This member has stopped. |
 * | `too-large` | The request or its answer exceeds the limit for values, so a retry fails too. |
 * | `other` | The responder threw, a payload is malformed, or the call was aborted. |
 */
export type PeerFailure = 'timeout' | 'busy' | 'no-responder' | 'gone' | 'stopped' | 'too-large' | 'other'

const FAILURES: ReadonlyMap<string, PeerFailure> = new Map([
  ['ERR_HEARSAY_TIMEOUT', 'timeout'],
  ['ERR_HEARSAY_BUSY', 'busy'],
  ['ERR_HEARSAY_NO_ANSWER', 'no-responder'],
  ['ERR_HEARSAY_UNKNOWN_MEMBER', 'gone'],
  ['ERR_HEARSAY_STOPPED', 'stopped'],
  ['ERR_HEARSAY_VALUE', 'too-large'],
])

/** Classifies the error of a request to another member, or of one member's answer to a query. */
export function classifyFailure(error: unknown): PeerFailure {
  const failure = FAILURES.get(codeOf(error)) ?? 'other'
  // A query reports a missing answer with the code for a missing responder, also if the member is gone by now.
  return failure === 'no-responder' && (error as HearsayError).mayHaveRun ? 'timeout' : failure
}

/**
 * Whether the member may have an answer that did not arrive. Such a failure says nothing about the member's
 * data, so a caller that continues without the answer records a fallback.
 */
export const isUnanswered = (failure: PeerFailure): boolean => failure === 'timeout' || failure === 'busy'

/** Whether no process can answer: the member does not run the feature, or it is gone. */
export const isAbsent = (failure: PeerFailure): boolean => failure === 'no-responder' || failure === 'gone'
