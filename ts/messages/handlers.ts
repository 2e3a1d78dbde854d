import { wrongArgument } from '../common/check.ts'
import { type Codec, decode } from '../common/codec.ts'
import { bound } from '../common/context.ts'
import type { Operation, Tracing } from '../common/tracing.ts'

/** The sender of a message or request. */
export interface Sender {
  /** Name of the sending member. */
  from: string
}

/** A subscriber or a responder. */
export type Handler = (payload: unknown, sender: Sender) => unknown

/** A handler that is bound to the async context of its registration. Passing `operation` traces the call. */
export type BoundHandler = (
  payload: unknown,
  sender: Sender,
  operation?: Operation,
  context?: string,
) => unknown

/**
 * @internal Binds a handler to the current `AsyncLocalStorage` context. The trace span starts inside that
 * context, so the handler gets the sender's trace and keeps all its other async state (`O4`).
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
 * Decodes a payload like {@link decode}. `what` describes the payload for the error message. It is called
 * only after a failure, because building the description costs more than decoding a short message.
 */
export function decodeWithLazyLabel(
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
