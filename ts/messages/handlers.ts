import { wrongArgument } from '../common/check.js'
import { type Codec, decode } from '../common/codec.js'
import { bound } from '../common/context.js'
import type { Operation, Tracing } from '../common/tracing.js'

/** The sender of a message or request. */
export interface Sender {
  /** Name of the sending member. */
  from: string
}

/** A subscriber or a responder. */
export type Handler = (payload: unknown, sender: Sender) => unknown

/** A handler as it is stored. If `operation` is passed, the call is traced. */
export type BoundHandler = (
  payload: unknown,
  sender: Sender,
  operation?: Operation,
  context?: string,
) => unknown

/**
 * @internal Binds a handler to the current `AsyncLocalStorage` context. Tracing happens inside, so that it
 * replaces only the trace context (`O4`).
 */
export function bindHandler(handler: Handler, tracing: Tracing): BoundHandler {
  return bound<BoundHandler>((payload, sender, operation, context) =>
    operation === undefined
      ? handler(payload, sender)
      : tracing.handle(operation, context, () => handler(payload, sender)),
  )
}

/** Throws `ERR_HEARSAY_ARGUMENT` unless the handler is a function. */
export function checkHandler(handler: unknown): void {
  if (typeof handler !== 'function') throw wrongArgument('the handler', 'a function', handler)
}

/**
 * Like {@link decode}, but calls `what` only after a failure: building the description costs more than
 * decoding a short message.
 */
export function decodeNamed(
  codec: Codec,
  what: () => string,
  bytes: Buffer,
  failed?: () => unknown,
): unknown {
  try {
    return decode(codec, 'a message', bytes)
  } catch {
    failed?.()
    return decode(codec, what(), bytes)
  }
}
