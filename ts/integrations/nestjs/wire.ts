// The topics and payloads between `HearsayClient` and `HearsayServer`.
import type { ReadPacket, WritePacket } from '@nestjs/microservices'
import { isCount, isRecord, isString, optional, recordOf, type Shape, tupleOf } from '../../common/shapes.ts'

/** Topic prefixes, each followed by a handler's pattern. */
export const MESSAGE_PREFIX = 'message '
export const EVENT_PREFIX = 'event '
/** Topics on which a client polls for an observable's next value, and cancels the observable. */
export const NEXT_TOPIC = 'next'
export const CANCEL_TOPIC = 'end'
/**
 * How long a server waits for an observable's next value before it answers a client's poll without one. The
 * client then polls again.
 */
export const LONG_POLL_MS = 10_000

/** What a client sends to a handler. */
export type Call = Pick<ReadPacket, 'data' | 'metadata'>

/** A server's response to a client's message, or to a poll for the next value of the handler's observable. */
export interface Reply {
  /** The observable's next value; absent if the poll timed out. */
  packet?: WritePacket | undefined
  /** The member and stream ID to poll for the next value; absent after the last value. */
  more?: [server: string, stream: number]
}

export const isCall: Shape<Call> = recordOf<Call>({
  metadata: optional(isRecord as Shape<Record<string, string>>),
})
const hasReplyFields = recordOf<Reply>({
  packet: optional(isRecord),
  more: optional(tupleOf<[string, number]>(isString, isCount)),
})
/** Validates a reply. Without `more` or a final packet, the client's observable would stay open forever. */
export const isReply = (value: unknown): value is Reply =>
  hasReplyFields(value) && Boolean(value.more || value.packet?.isDisposed || value.packet?.err)
