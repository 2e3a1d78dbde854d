/** Trace context as the string pairs that propagators write, such as `traceparent` of W3C Trace Context. */
export type Carrier = Record<string, string>

/** Longest encoded carrier in bytes. `crates/messages/src/context.rs` has the same limit. */
const BYTES_MAX = 1_024
const KEY = /^[\w.-]+$/
const VALUE = /^[\t -~]*$/
const ENCODED = /^(?:[\w.-]+:[\t -~]*\n)+$/
/** Keys under which the W3C, OpenTracing and Jaeger propagators send baggage. */
const BAGGAGE = /^(?:baggage$|ot-baggage-|uberctx-)/i

/**
 * Encodes a carrier as lines of `key:value`, skipping pairs that could not be HTTP headers. Over 1 KiB it calls `oversized` and drops the
 * baggage. Returns undefined if nothing is left, or if the rest is still too long.
 */
export function encodeCarrier(carrier: Readonly<Carrier>, oversized: () => void): string | undefined {
  const whole = lines(carrier, true)
  if (whole.length <= BYTES_MAX) return whole || undefined
  oversized()
  const rest = lines(carrier, false)
  return rest !== '' && rest.length <= BYTES_MAX ? rest : undefined
}

function lines(carrier: Readonly<Record<string, unknown>>, withBaggage: boolean): string {
  let text = ''
  for (const key in carrier) {
    const value = carrier[key]
    if (typeof value !== 'string' || !KEY.test(key) || !VALUE.test(value)) continue
    if (withBaggage || !BAGGAGE.test(key)) text += `${key}:${value}\n`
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
