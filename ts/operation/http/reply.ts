import { isAscii } from 'node:buffer'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { codeOf, messageOf } from '../../common/errors.ts'
import { type HttpReason, reasonOf, withReason } from '../../common/reasons.ts'
import { clearInterval, queueMicrotask, setInterval, setTimeout } from '../../common/timers.ts'
import { bodyBytesMax, bodyTooLargeError, hasTooManyElements } from './body-limit.ts'

/** Maximum bytes of a request body: enough for the largest `limits.valueBytesMax`, in JSON as base64. */
const BODY_BYTES_MAX = 24 << 20

/** Headers of every response. */
export const COMMON_HEADERS: Readonly<Record<string, string>> = {
  'cache-control': 'no-store',
  'x-content-type-options': 'nosniff',
}

const STATUS_BY_ERROR_CODE: Readonly<Record<string, number>> = {
  ERR_HEARSAY_OPTION: 400,
  ERR_HEARSAY_ARGUMENT: 400,
  ERR_HEARSAY_KEY: 400,
  ERR_HEARSAY_VALUE: 413,
  ERR_HEARSAY_TAGS: 400,
  ERR_HEARSAY_TOPIC: 400,
  ERR_HEARSAY_CODEC: 400,
  ERR_HEARSAY_KEYS: 409,
  ERR_HEARSAY_VERSION: 409,
  ERR_HEARSAY_UNKNOWN_MEMBER: 404,
  ERR_HEARSAY_TIMEOUT: 504,
  ERR_HEARSAY_BUSY: 503,
  ERR_HEARSAY_NO_QUORUM: 503,
  ERR_HEARSAY_STOPPED: 503,
  ERR_HEARSAY_STORE_FULL: 507,
}

/** An error with an explicit HTTP status. */
export class HttpError extends Error {
  readonly status: number
  readonly headers: Readonly<Record<string, string>>

  constructor(status: number, message: string, headers: Readonly<Record<string, string>> = {}) {
    super(message)
    this.status = status
    this.headers = headers
  }
}

/** The error for a path that the API does not have. */
export const unknownPathError = (): HttpError =>
  withReason(new HttpError(404, 'no such path'), { is: 'unknown-path' })

/** Sends a text response. */
export function sendText(
  response: ServerResponse,
  status: number,
  body: string | Buffer,
  headers: Readonly<Record<string, string>> = {},
): void {
  const bytes = typeof body === 'string' ? Buffer.from(body) : body
  response.writeHead(status, {
    ...COMMON_HEADERS,
    'content-type': 'text/plain; charset=utf-8',
    ...headers,
    'content-length': bytes.length,
  })
  response.end(response.req.method === 'HEAD' ? undefined : bytes)
}

/** Sends a JSON response. `Infinity` becomes null. */
export function sendJson(
  response: ServerResponse,
  status: number,
  value: unknown,
  headers: Readonly<Record<string, string>> = {},
): void {
  const type = { 'content-type': 'application/json; charset=utf-8' }
  sendText(response, status, `${JSON.stringify(value)}\n`, { ...type, ...headers })
}

/** Maps an error to its HTTP status, code and message. */
export function describeError(error: unknown): { status: number; code: string; message: string } {
  const message = messageOf(error)
  if (error instanceof HttpError) return { status: error.status, code: `HTTP_${error.status}`, message }
  const code = codeOf(error) || 'ERR_HEARSAY_INTERNAL'
  return { status: STATUS_BY_ERROR_CODE[code] ?? 500, code, message }
}

function httpReasonOf(error: unknown): HttpReason | undefined {
  const reason = reasonOf(error)
  return reason?.is === 'unknown-path' || reason?.is === 'rejected-entry' ? reason : undefined
}

/**
 * Sends an error as `{ error: { code, message } }`, with the matching HTTP status. Some errors also have a
 * `reason`, which is only for the command line.
 */
export function sendError(response: ServerResponse, error: unknown): void {
  if (response.headersSent) {
    response.destroy()
    return
  }
  const { status, code, message } = describeError(error)
  const body = { error: { code, message, reason: httpReasonOf(error) } }
  sendJson(response, status, body, error instanceof HttpError ? error.headers : {})
}

/** A request whose body may already have been read by the application's parser, such as `express.json()`. */
export interface MountedRequest extends IncomingMessage {
  body?: unknown
  /** Set by Express and Connect, which take the mount path off `url`. */
  originalUrl?: string
}

/** The JSON body of a request. */
export interface JsonBody {
  /** Empty if the request has no body. */
  readonly body: Record<string, unknown>
  /** The JSON text. Undefined if the application has parsed the body. */
  readonly text: string | undefined
}

/** Reads the body of a request. Throws an {@link HttpError} unless it is empty or a JSON object. */
export async function readJson(request: MountedRequest, valueBytesMax: number): Promise<JsonBody> {
  const received = request.readableDidRead ? request.body : await readBodyBytes(request, valueBytesMax)
  if (Buffer.isBuffer(received) && hasTooManyElements(received, valueBytesMax))
    throw bodyTooLargeError(received.length, valueBytesMax)
  const text = Buffer.isBuffer(received) ? decodeUtf8Body(received, request) : received
  const body = typeof text === 'string' ? parseJsonBody(text) : text
  if (typeof body === 'object' && body !== null && !Array.isArray(body)) {
    return { body: body as Record<string, unknown>, text: typeof text === 'string' ? text : undefined }
  }
  const message =
    body === undefined
      ? 'the body was read before hearsay saw it, and is not in request.body'
      : 'the body must be a JSON object'
  throw new HttpError(400, message)
}

function parseJsonBody(text: string): unknown {
  if (text === '') return {}
  try {
    return JSON.parse(text)
  } catch {
    throw new HttpError(400, 'the body is not JSON')
  }
}

const UTF8 = new TextDecoder('utf-8', { fatal: true })

/**
 * Decodes a body as UTF-8, which JSON requires (RFC 8259, section 8.1). Another charset is rejected, unless
 * the body is pure ASCII.
 */
function decodeUtf8Body(bytes: Buffer, request: IncomingMessage): string {
  const [, charset = 'utf-8'] = /;\s*charset="?([^";\s]+)/i.exec(request.headers['content-type'] ?? '') ?? []
  if (!/^utf-?8$/i.test(charset) && !isAscii(bytes)) {
    throw new HttpError(415, `the body must be UTF-8, not ${charset}`)
  }
  try {
    return UTF8.decode(bytes)
  } catch {
    throw new HttpError(400, 'the body is not valid UTF-8')
  }
}

async function readBodyBytes(request: IncomingMessage, valueBytesMax: number): Promise<Buffer> {
  const encoding = request.headers['content-encoding'] ?? 'identity'
  if (encoding !== 'identity') throw new HttpError(415, 'the body must not be compressed')
  const chunks: Buffer[] = []
  let length = 0
  for await (const chunk of request as AsyncIterable<Buffer>) {
    length += chunk.length
    if (length > BODY_BYTES_MAX) {
      throw new HttpError(413, `the body is over ${BODY_BYTES_MAX} bytes`, { connection: 'close' })
    }
    // Keep reading an oversized body, but discard the excess. A client that is still sending would otherwise
    // get a connection reset instead of the error response.
    if (length <= bodyBytesMax(valueBytesMax)) chunks.push(chunk)
  }
  if (length > bodyBytesMax(valueBytesMax)) throw bodyTooLargeError(length, valueBytesMax)
  return Buffer.concat(chunks)
}

/** Sends server-sent events to one client. The connection is closed if the client reads too slowly. */
export class EventStream {
  /** Maximum unsent bytes for one client. A client that falls further behind is disconnected. */
  static readonly behindMax: number = 4 << 20
  readonly #response: ServerResponse
  readonly #keepAlive: NodeJS.Timeout
  /** Aborted once the client has disconnected. */
  readonly signal: AbortSignal

  constructor(response: ServerResponse) {
    this.#response = response
    response.writeHead(200, {
      ...COMMON_HEADERS,
      // Without `no-transform`, middleware such as `compression` delays events until its buffer is full.
      'cache-control': 'no-store, no-transform',
      'content-type': 'text/event-stream; charset=utf-8',
      // Without this header, proxies such as nginx buffer the events.
      'x-accel-buffering': 'no',
    })
    response.flushHeaders()
    const disconnected = new AbortController()
    this.signal = disconnected.signal
    this.#keepAlive = setInterval(() => this.#write(': here\n\n'), 15_000).unref()
    const onClose = (): void => {
      clearInterval(this.#keepAlive)
      disconnected.abort()
    }
    // The client may have disconnected while `authorize` ran. The caller adds its listener first.
    if (response.destroyed) queueMicrotask(onClose)
    else response.once('close', onClose)
  }

  /** Sends one event. Its JSON has no line breaks, so it fits one `data` line. */
  send(event: string, data: unknown): void {
    this.#write(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`)
  }

  /** Closes the stream. Resolves when everything has been sent, or after one second. */
  async end(): Promise<void> {
    await new Promise<void>((resolve) => {
      setTimeout(resolve, 1_000).unref()
      this.#response.once('close', resolve).end(resolve)
    })
  }

  #write(text: string): void {
    if (this.#response.destroyed || this.#response.writableEnded) return
    if (this.#response.writableLength > EventStream.behindMax) this.#response.destroy()
    else this.#response.write(text)
  }
}
