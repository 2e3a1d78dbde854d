import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { boolean, type Check, callable, integer, object, wrong } from '../../common/check.ts'
import { HearsayError, messageOf } from '../../common/errors.ts'
import type { OperatedCluster } from '../operated.ts'
import { checkHandlerCredentials, checkServerCredentials } from './credentials.ts'
import { type HandlerOptions, HttpHandler, type RequestHandler } from './handler.ts'

/** Options of `cluster.listen`. */
export interface ListenOptions extends HandlerOptions {
  /** The TCP port, or 0 for a free one. Default 7947. */
  port?: number | undefined
  /**
   * The address to listen on. A non-loopback address requires `token`, `readToken` or `authorize`. Default
   * `127.0.0.1`.
   */
  host?: string | undefined
}

/** The HTTP server that `cluster.listen` started. */
export interface Listening {
  /** The server's base URL without the `path` option, such as `http://127.0.0.1:7947`. */
  readonly url: string
  /** The bound TCP port. */
  readonly port: number
  /** Closes the server and all its connections. This also happens when the member stops. */
  close(): Promise<void>
  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void>
}

/** Validates a string against a pattern. The error never shows the value, which may be a token. */
const stringMatching =
  (pattern: RegExp, must: string): Check<string> =>
  (value, path) => {
    if (typeof value === 'string' && pattern.test(value)) return value
    throw new HearsayError('ERR_HEARSAY_OPTION', `${path} must be ${must}`)
  }

const visibleAscii = stringMatching(
  /^[\x21-\x7e]{1,1024}$/,
  '1..1024 visible ASCII characters without spaces',
)
/** Validates a token, trimming the newline that files and secrets often end with. */
const token: Check<string> = (value, path) =>
  visibleAscii(typeof value === 'string' ? value.trim() : value, path)

/** Validates a list of origins, and normalizes them as browsers do. */
const origins: Check<string[]> = (value, path) => {
  if (!Array.isArray(value)) throw wrong(path, 'an array of origins', value)
  return value.map((text: unknown, at) => {
    const url = typeof text === 'string' && URL.canParse(text) ? new URL(text) : undefined
    if (url !== undefined && url.href === `${url.origin}/` && !url.host.includes('*')) return url.origin
    throw wrong(
      `${path}[${at}]`,
      "an origin such as 'https://admin.example.com', without path or wildcard",
      text,
    )
  })
}

const listenOptionsShape = object({
  port: integer(0, 65_535),
  host: stringMatching(/./, 'an address'),
  path: stringMatching(/^\/[\w\-./~]*$/, "a path that begins with '/', of letters, digits and -._~"),
  token,
  readToken: token,
  allowedOrigins: origins,
  allowBackup: boolean,
  authorize: callable as Check<NonNullable<ListenOptions['authorize']>>,
})

function checkListenOptions(unchecked: ListenOptions): ListenOptions {
  const options = listenOptionsShape(unchecked, '')
  if (options.token === undefined || options.token !== options.readToken) return options
  throw new HearsayError('ERR_HEARSAY_OPTION', 'readToken must differ from token')
}

/** Implements `Cluster.requestHandler`: builds a handler for the application's own HTTP server. */
export function handler(cluster: OperatedCluster, unchecked: HandlerOptions = {}): RequestHandler {
  const options = checkListenOptions(unchecked)
  checkHandlerCredentials(options)
  return new HttpHandler(cluster, options).handle
}

/** Implements `Cluster.listen`: starts an HTTP server that closes when the member stops. */
export async function listen(cluster: OperatedCluster, unchecked: ListenOptions = {}): Promise<Listening> {
  const options = checkListenOptions(unchecked)
  const { port = 7_947, host = '127.0.0.1' } = options
  checkServerCredentials(cluster, host, options, unchecked)
  const http = new HttpHandler(cluster, options)
  const server = createServer(http.handle)
  server.requestTimeout = 60_000
  try {
    await once(server.listen(port, host), 'listening')
  } catch (cause) {
    http.end()
    const message = `cannot serve HTTP on ${host}:${port}: ${messageOf(cause)}`
    // Running out of file descriptors is not a bind error: no other address would help.
    const { code } = cause as NodeJS.ErrnoException
    const isFull = code === 'EMFILE' || code === 'ENFILE'
    throw new HearsayError(isFull ? 'ERR_HEARSAY_SYSTEM' : 'ERR_HEARSAY_BIND', message, { cause })
  }
  // Only the cluster keeps the process alive; see `Cluster.unref`.
  server.unref()
  const bound = server.address() as AddressInfo
  const name = bound.family === 'IPv6' ? `[${bound.address}]` : bound.address
  let closed: Promise<void> | undefined
  const close = (): Promise<void> => {
    closed ??= new Promise((resolve) => {
      server.close(() => resolve())
      server.closeAllConnections()
      http.end()
    })
    return closed
  }
  void http.ended.then(close)
  return { url: `http://${name}:${bound.port}`, port: bound.port, close, [Symbol.asyncDispose]: close }
}
