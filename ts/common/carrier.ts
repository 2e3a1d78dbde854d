/** Trace context as the string pairs that propagators write, such as `traceparent` of W3C Trace Context. */
export type Carrier = Record<string, string>

/**
 * Maximum bytes of an encoded carrier, enough for the 8,192 of W3C Baggage. `crates/messages/src/context.rs`
 * has the same limit.
 */
const BYTES_MAX = 16_384
const KEY = /^[\w.-]+$/
const VALUE = /^[\t -~]*$/
const ENCODED = /^(?:[\w.-]+:[\t -~]*\n)+$/
/** Keys under which the W3C, OpenTracing and Jaeger propagators send baggage. */
const BAGGAGE = /^(?:baggage$|ot-baggage-|uberctx-)/i

/**
 * Encodes a carrier as lines of `key:value`, skipping pairs that could not be HTTP headers. Over 16 KiB it
 * calls `oversized` and drops the baggage. Returns undefined if nothing is left, or if the rest is still too
 * long.
 */
export function encodeCarrier(carrier: Readonly<Carrier>, oversized: () => void): string | undefined {
  const rest = lines(carrier, false)
  // Put the baggage last, because the context is truncated for older members and for large payloads (`O1`).
  const whole = rest + lines(carrier, true)
  if (whole.length <= BYTES_MAX) return whole || undefined
  oversized()
  return rest !== '' && rest.length <= BYTES_MAX ? rest : undefined
}

function lines(carrier: Readonly<Record<string, unknown>>, isBaggage: boolean): string {
  let text = ''
  for (const key in carrier) {
    const value = carrier[key]
    if (typeof value !== 'string' || BAGGAGE.test(key) !== isBaggage) continue
    if (KEY.test(key) && VALUE.test(value)) text += `${key}:${value}\n`
  }
  return text
}

/** Whether text from the network is an encoded carrier. */
export const isCarrier = (text: string): boolean => text.length <= BYTES_MAX && ENCODED.test(text)

/** Decodes text that {@link isCarrier} accepts. */
export function decodeCarrier(text: string): Carrier {
  const carrier: Carrier = {}
  for (let at = 0; at < text.length; ) {
    const colon = text.indexOf(':', at)
    const end = text.indexOf('\n', colon)
    carrier[text.slice(at, colon)] = text.slice(colon + 1, end)
    at = end + 1
  }
  return carrier
}
