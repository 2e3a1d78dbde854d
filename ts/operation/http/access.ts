import { createHash, timingSafeEqual } from 'node:crypto'
import type { IncomingMessage } from 'node:http'
import { isIP } from 'node:net'
import type { AuditLog } from './audit.ts'
import { findProxyHeader, isCrossOrigin, isFormPost, isFromOtherSite } from './origin.ts'
import { HttpError } from './reply.ts'

/**
 * Access control for the HTTP API. One of `token`, `readToken` and `authorize` is required, except for
 * `listen` on a loopback address of a member without `keys`, which then serves only local callers.
 */
export interface AccessOptions {
  /**
   * The bearer token that allows every request: 16 to 1,024 visible ASCII characters.
   *
   * The page itself, `/healthz` and `/readyz` need no token, because they contain no cluster data.
   */
  token?: string | undefined
  /**
   * A bearer token that allows only `GET` and `HEAD`, for Prometheus and the live page.
   *
   * It can read the shared state, and must differ from `token`. Without `token` or `authorize`, the API is
   * then read-only.
   */
  readToken?: string | undefined
  /**
   * Custom authentication, used instead of `token`. Only the result `true` admits the request.
   *
   * If it throws, the error is logged and the caller gets a generic 500 response.
   */
  authorize?: ((request: IncomingMessage) => boolean | Promise<boolean>) | undefined
  /**
   * Origins whose pages may make changes, such as `https://admin.example.com`. Default: only the handler's
   * own origin.
   *
   * The handler sets no CORS headers.
   */
  allowedOrigins?: readonly string[] | undefined
}

/** The option that authorized a request, or `local` if none is configured. */
export type Credential = 'token' | 'readToken' | 'authorize' | 'local'

const sha256 = (text: string): Buffer => createHash('sha256').update(text).digest()

/** Whether only this machine can reach this host name or address. */
export function isLoopbackHost(host: string): boolean {
  const plain = host.replace(/^\[(.*)\]$/, '$1').toLowerCase()
  if (plain === 'localhost' || plain.endsWith('.localhost')) return true
  if (isIP(plain) === 4) return plain.startsWith('127.')
  return plain === '::1' || /^::ffff:127\.\d+\.\d+\.\d+$/.test(plain)
}

/** The host of a `Host` header, without its port. */
function hostOf(request: IncomingMessage): string {
  return (request.headers.host ?? '').replace(/:\d*$/, '')
}

/** Whether the options configure no authentication. */
export const isUnprotected = ({ token, readToken, authorize }: AccessOptions): boolean =>
  token === undefined && readToken === undefined && authorize === undefined

/**
 * Whether a request may have side effects, which is any method except GET and HEAD. Cluster queries are
 * POSTs, because they run the application's responders.
 */
export const isMutatingRequest = ({ method }: IncomingMessage): boolean =>
  method !== 'GET' && method !== 'HEAD'

/**
 * Authenticates HTTP requests, and rejects changes that use the read-only token or come from another site.
 */
export class Access {
  readonly #options: AccessOptions
  readonly #audit: AuditLog
  readonly #token: Buffer | undefined
  readonly #readToken: Buffer | undefined

  constructor(options: AccessOptions, audit: AuditLog) {
    this.#options = options
    this.#audit = audit
    this.#token = options.token === undefined ? undefined : sha256(options.token)
    this.#readToken = options.readToken === undefined ? undefined : sha256(options.readToken)
  }

  /** Resolves with the request's credential. Rejects with an {@link HttpError} if it is not allowed. */
  async check(request: IncomingMessage): Promise<Credential> {
    const credential = await this.#authenticate(request)
    if (!isMutatingRequest(request)) return credential
    if (credential === 'readToken') throw new HttpError(403, 'this token is read-only')
    if (isCrossOrigin(request) && !this.#isAllowedOrigin(request)) {
      throw new HttpError(403, 'sent by a page of another site; list its origin in the option allowedOrigins')
    }
    if (isFormPost(request)) throw new HttpError(415, 'a browser must send Content-Type: application/json')
    return credential
  }

  async #authenticate(request: IncomingMessage): Promise<Credential> {
    if (isUnprotected(this.#options)) return this.#requireLocalCaller(request)
    const presented = /^Bearer +(\S+) *$/i.exec(request.headers.authorization ?? '')?.[1]
    // Compare digests, which have equal lengths, so that the timing reveals nothing about the token.
    const matches = (wanted: Buffer | undefined): boolean =>
      presented !== undefined && wanted !== undefined && timingSafeEqual(sha256(presented), wanted)
    if (matches(this.#readToken)) return 'readToken'
    if (this.#options.authorize !== undefined) return await this.#authorize(request)
    if (matches(this.#token)) return 'token'
    const message = presented === undefined ? 'a token is needed: Authorization: Bearer TOKEN' : 'wrong token'
    throw new HttpError(401, message, { 'www-authenticate': 'Bearer realm="hearsay"' })
  }

  async #authorize(request: IncomingMessage): Promise<Credential> {
    const { authorize } = this.#options
    let result: unknown
    try {
      result = await authorize?.(request)
    } catch (error) {
      this.#audit.authorizeFailed(error)
      // Hide the original error from the unauthenticated caller, because it may reveal details of the
      // application's database.
      throw new Error('the request could not be authorized')
    }
    if (typeof result !== 'boolean') this.#audit.authorizeReturned(result)
    if (result === true) return 'authorize'
    throw new HttpError(403, result ? 'not authorized: authorize must return true' : 'not authorized')
  }

  #isAllowedOrigin({ headers: { origin } }: IncomingMessage): boolean {
    return origin !== undefined && this.#options.allowedOrigins?.includes(origin) === true
  }

  /**
   * Admits only callers on this machine. It also rejects proxied requests, which may come from anywhere, and
   * requests that another site makes through a local browser, directly or by DNS rebinding.
   */
  #requireLocalCaller(request: IncomingMessage): Credential {
    const { remoteAddress } = request.socket
    const header = findProxyHeader(request)
    if (remoteAddress === undefined || !isLoopbackHost(remoteAddress) || header !== undefined) {
      const why = header === undefined ? '' : ` (the header ${header} indicates a proxy)`
      throw new HttpError(403, `without a token only this machine is served; set the option token${why}`)
    }
    // A plain `proxy_pass` of nginx adds no header, but uses HTTP/1.0, which browsers and `fetch` never do.
    if (request.httpVersion === '1.0') {
      throw new HttpError(403, 'HTTP/1.0 indicates a proxy, whose callers need a token; set the option token')
    }
    if (!isLoopbackHost(hostOf(request))) {
      throw new HttpError(403, 'without a token the Host header must name this machine, as localhost')
    }
    if (isFromOtherSite(request) && !this.#isAllowedOrigin(request)) {
      throw new HttpError(403, 'sent by a page of another site')
    }
    return 'local'
  }
}
