/** Trace context as the string pairs that propagators write, such as `traceparent` of W3C Trace Context. */
export type Carrier = Record<string, string>

/**
 * Maximum size of an encoded trace context. It leaves room for the 8,192 bytes that W3C Baggage allows, and
 * matches the limit in `crates/messages/src/context.rs`.
 */
const CARRIER_BYTES_MAX = 16_384
const VALID_KEY = /^[\w.-]+$/
const VALID_VALUE = /^[\t -~]*$/
const VALID_ENCODED_CARRIER = /^(?:[\w.-]+:[\t -~]*\n)+$/
/** Keys under which the W3C, OpenTracing and Jaeger propagators send baggage. */
const BAGGAGE_KEY = /^(?:baggage$|ot-baggage-|uberctx-)/i

/**
 * Encodes a trace context as lines of `key:value`, skipping pairs that are not valid HTTP headers.
 *
 * If the result exceeds 16 KiB, it calls `oversized` and omits the baggage. It returns undefined if there are
 * no pairs to send, or if they are too long even without the baggage.
 */
export function encodeCarrier(carrier: Readonly<Carrier>, oversized: () => void): string | undefined {
  const rest = encodePairs(carrier, false)
  // Put the baggage last, so that the trace IDs survive when the context is truncated for a large payload
  // (`O1`).
  const whole = rest + encodePairs(carrier, true)
  if (whole.length <= CARRIER_BYTES_MAX) return whole || undefined
  oversized()
  return rest !== '' && rest.length <= CARRIER_BYTES_MAX ? rest : undefined
}

function encodePairs(carrier: Readonly<Record<string, unknown>>, isBaggage: boolean): string {
  let text = ''
  for (const key in carrier) {
    const value = carrier[key]
    if (typeof value !== 'string' || BAGGAGE_KEY.test(key) !== isBaggage) continue
    if (VALID_KEY.test(key) && VALID_VALUE.test(value)) text += `${key}:${value}\n`
  }
  return text
}

/** Whether text from the network is a well-formed trace context, as {@link encodeCarrier} writes it. */
export const isCarrier = (text: string): boolean =>
  text.length <= CARRIER_BYTES_MAX && VALID_ENCODED_CARRIER.test(text)

/** Decodes a trace context. The text must have passed {@link isCarrier}. */
export function decodeCarrier(text: string): Carrier {
  const carrier: Carrier = {}
  for (let at = 0; at < text.length;) {
    const colon = text.indexOf(':', at)
    const end = text.indexOf('\n', colon)
    carrier[text.slice(at, colon)] = text.slice(colon + 1, end)
    at = end + 1
  }
  return carrier
}
