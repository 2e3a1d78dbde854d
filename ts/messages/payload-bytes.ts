import type { Sender } from './handlers.ts'

/** A registered symbol, because another bundled copy of hearsay may have started the cluster. */
const PAYLOAD_BYTES = Symbol.for('hearsay.payloadBytes')

/** @internal The options of a responder that gets a {@link SenderWithBytes}. */
export const WITH_PAYLOAD_BYTES: object = { [PAYLOAD_BYTES]: true }

/** @internal Saves a responder that stores its payload from encoding it again. */
export interface SenderWithBytes extends Sender {
  /** The encoded payload. It can share its memory with other messages, so store only a copy. */
  bytes?: Buffer
}

/** @internal Whether these options are {@link WITH_PAYLOAD_BYTES}. */
export function wantsPayloadBytes(options: object | undefined): boolean {
  return options != null && PAYLOAD_BYTES in options
}
