// Written by scripts/build/generate.mjs from crates/addon/src/codes.rs and `status` in crates/messages/src/exchange.

/** The status of an answer, as the responding member sends it. */
export const Status = {
  /** The responder has answered. */
  ok: 0,
  /** The member has no responder for this topic. */
  none: 1,
  /** The responder failed; the payload is the text of its error. */
  failed: 2,
  /** The member has too many running requests. */
  busy: 3,
  /** The request may have been answered, but the answer is no longer cached. */
  lost: 4,
  /** The member is leaving. */
  left: 5,
} as const

/** The status that the addon reports for a request without an answer. */
export const LocalStatus = {
  /** The caller of an incoming request has stopped waiting. The record has that request's ticket. */
  abandoned: 251,
  /** The member was gone before the request could be sent. */
  unsent: 252,
  /** Some answers are overdue: call `repeatRequests`. Belongs to no single request. */
  silent: 253,
  /** The request timed out. */
  late: 254,
  /** The member died, left or restarted. */
  gone: 255,
} as const

/** Status of an answer to a query whose payload was dropped because the event queue was full. */
export const QUERY_LOST = 3

// Flags of a record in the inbox.

/** The sender is omitted: it is the same as in the previous record. */
export const SAME_SENDER = 1
/** The topic is omitted: it is the same as in the previous record. */
export const SAME_TOPIC = 2
/** The record is a request from another member. */
export const REQUEST = 4
/** The record is the outcome of a request from this member. */
export const ANSWER = 8
/** The payload is omitted because it is long. `takeLong` returns it in its own buffer. */
export const LONG = 16
/** The record has a trace context. */
export const TRACED = 32
/** The trace context is omitted: it is the same as in the last record that had one. */
export const SAME_CONTEXT = 64
