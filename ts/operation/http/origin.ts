// Detects from its headers whether a request comes from another site or through a proxy.
import type { IncomingMessage } from 'node:http'

/**
 * Headers that proxies, load balancers, tunnels and CDNs add. A proxy that adds none cannot be recognised.
 */
const PROXY_HEADER = new RegExp(
  `^(?:${[
    'via',
    'cdn-loop',
    '(?:x-(?:original-)?)?forwarded(?:-.+)?',
    'x-original-(?:host|uri|url)',
    // X-Real-IP, CF-Connecting-IP, True-Client-IP, X-Azure-ClientIP, X-AppEngine-User-IP and the like.
    '(?:.+-)?(?:real|client|connecting|user|socket|originating|remote)-?ip(?:v6)?',
    'x-remote-addr',
    'x-varnish',
    'cf-(?:ray|visitor)',
    '(?:x-envoy|x-amz-cf|cloudfront|x-arr|tailscale)-.+',
  ].join('|')})$`,
)

/** The name of a header that shows that a proxy forwarded the request; undefined if there is none. */
export function findProxyHeader(request: IncomingMessage): string | undefined {
  return Object.keys(request.headers).find((name) => PROXY_HEADER.test(name))
}

const isOriginOf = (origin: string, host: string | undefined): boolean =>
  origin === `http://${host}` || origin === `https://${host}`

/** Whether the request has an `Origin` other than its `Host`, or the browser marks it as cross-site. */
export function isFromOtherSite({ headers }: IncomingMessage): boolean {
  const { origin, host } = headers
  return headers['sec-fetch-site'] === 'cross-site' || (origin !== undefined && !isOriginOf(origin, host))
}

/** Whether a page of another origin sent the request. Also correct behind a proxy that rewrites `Host`. */
export function isCrossOrigin({ headers }: IncomingMessage): boolean {
  const { origin, host, 'sec-fetch-site': site } = headers
  if (site === 'same-origin') return false
  if (site !== undefined && site !== 'none') return true
  // Fall back to comparing `Origin` with the host, because browsers omit Sec-Fetch-Site over plain HTTP.
  // X-Forwarded-Host can be trusted here, because another site's page cannot set it without a CORS preflight.
  const forwarded = headers['x-forwarded-host']?.toString().split(',')[0]?.trim()
  return origin !== undefined && !isOriginOf(origin, host) && !isOriginOf(origin, forwarded ?? host)
}

/**
 * Whether a browser sent a POST whose body is not declared as JSON. Any site can send such a request with an
 * HTML form, without a CORS preflight.
 */
export function isFormPost({ method, headers }: IncomingMessage): boolean {
  if (method !== 'POST' || (headers.origin === undefined && headers['sec-fetch-site'] === undefined))
    return false
  const type = headers['content-type']
  if (type !== undefined) return !/^application\/json\s*(?:;|$)/i.test(type)
  return Number(headers['content-length'] ?? 0) > 0 || 'transfer-encoding' in headers
}
