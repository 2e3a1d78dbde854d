import type { RequestOptions as HttpOptions, IncomingMessage } from 'node:http'
import { text as readText } from 'node:stream/consumers'
import { attempt, messageOf } from '../common/errors.ts'
import { type HttpReason, withReason } from '../common/reasons.ts'
import { version } from '../common/version.ts'
import { CommandFailed, UsageError } from './args.ts'

/** One server-sent event. */
export interface StreamedEvent {
  readonly type: string
  readonly data: Readonly<Record<string, unknown>>
}

/** Options of a request; without them it is a plain GET. */
export interface RequestOptions {
  readonly method?: 'GET' | 'POST' | 'PUT' | 'DELETE'
  readonly body?: unknown
  /** A body that is already JSON text, instead of `body`. */
  readonly json?: string
  readonly query?: readonly (readonly [string, string])[]
  readonly signal?: AbortSignal
}

/** An error response from a member. */
export class ErrorResponse extends Error {
  readonly status: number
  readonly code: string

  constructor(status: number, code: string, message: string) {
    super(message)
    this.status = status
    this.code = code
  }
}

interface ErrorBody {
  readonly code?: string
  readonly message?: string
  readonly reason?: HttpReason
}

/**
 * While a request is pending, the client probes `/healthz` at this interval, and gives up after this many
 * unanswered probes.
 */
const REQUEST_SILENCE_LIMIT = { everyMs: 2_000, times: 5 } as const
/**
 * A streamed response is abandoned after this many intervals without data. The member sends a keep-alive
 * every 15 s.
 */
const STREAM_SILENCE_LIMIT = { everyMs: 15_000, times: 3 } as const

/**
 * Detects an unresponsive member: aborts `silent` after `times` timer ticks without a call of `heard`.
 *
 * It counts ticks instead of elapsed time. After a pause such as Ctrl-Z, this process runs its timers before
 * it reads the data that has arrived, so elapsed time would blame the member wrongly.
 */
function watchSilence(
  { everyMs, times }: { readonly everyMs: number; readonly times: number },
  silent: AbortController,
  probe?: (heard: () => void) => void,
): { heard(): void; end(): void } {
  let ticks = 0
  const heard = (): void => {
    ticks = 0
  }
  const timer = setInterval(() => {
    ticks++
    if (ticks > times) silent.abort()
    else probe?.(heard)
  }, everyMs)
  return { heard, end: () => clearInterval(timer) }
}

/**
 * Sends one request on its own connection, and resolves when the response headers arrive. `fetch` would add
 * tens of milliseconds to each command, and its WebAssembly parser fails under a limit on virtual memory.
 */
async function send(url: URL, options: HttpOptions, body?: string): Promise<IncomingMessage> {
  const { request } = await (url.protocol === 'https:' ? import('node:https') : import('node:http'))
  const headers = {
    ...options.headers,
    // Gateways and firewalls reject requests without it.
    'user-agent': `hearsay/${version()}`,
    // After its event loop was blocked, a member may close an idle connection on which the next request has
    // already arrived.
    connection: 'close',
    ...(body === undefined
      ? {}
      : { 'content-type': 'application/json', 'content-length': Buffer.byteLength(body) }),
  }
  return new Promise((resolve, reject) => {
    request(url, { ...options, headers }, resolve)
      .on('error', reject)
      .end(body)
  })
}

/** The HTTP client for a running member. */
export class Client {
  readonly #base: URL
  readonly #token: string | undefined
  readonly #signal: () => AbortSignal

  /**
   * `address` is the value of `--http`: HOST:PORT or a URL. `signal` returns the abort signal for requests
   * that do not pass their own.
   */
  constructor(address: string, token: string | undefined, signal: () => AbortSignal) {
    this.#signal = signal
    const text = /^https?:\/\//.test(address) ? address : `http://${address}`
    // Reject a bare number, which would parse as an IPv4 address: 7947 is 0.0.31.11.
    const isNumber = /^\d+$/.test(address)
    if (isNumber || !URL.canParse(text)) {
      const hint = isNumber ? `: the host is missing, as in '127.0.0.1:${address}'` : ''
      throw new UsageError(`--http must be HOST:PORT or a URL, got '${address}'${hint}`)
    }
    this.#base = new URL(text.endsWith('/') ? text : `${text}/`)
    this.#token = token
  }

  get url(): string {
    return this.#base.href
  }

  /** The error for a member that accepts connections but does not respond. */
  #unresponsiveError(method = 'GET'): Error {
    const what = 'its process is paused, or its event loop is blocked'
    const later = method === 'GET' ? '' : '; it may still execute the request when it resumes'
    return new Error(`the member at ${this.#base.href} does not answer: ${what}${later}`)
  }

  /**
   * Sends a request, and resolves when the response headers arrive. Instead of a timeout, it aborts `silent`
   * when the member stops answering health probes. An open connection proves nothing, because the operating
   * system accepts connections even for a paused or blocked process.
   */
  async #send(path: string, options: RequestOptions, silent: AbortController): Promise<IncomingMessage> {
    if (/[^\x20-\x7e]/.test(this.#token ?? ''))
      throw new UsageError('HEARSAY_TOKEN and HEARSAY_READ_TOKEN must be one line of ASCII')
    const url = new URL(path, this.#base)
    for (const [name, value] of options.query ?? []) url.searchParams.append(name, value)
    const body = options.body === undefined ? options.json : attempt(() => JSON.stringify(options.body))
    if (body === undefined && options.body !== undefined)
      throw new CommandFailed('the value is nested too deeply')
    let response: IncomingMessage
    const signal = options.signal ?? this.#signal()
    const answered = new AbortController()
    const watch = watchSilence(REQUEST_SILENCE_LIMIT, silent, (heard) => {
      send(new URL('healthz', this.#base), { signal: answered.signal }).then(heard, () => {})
    })
    try {
      const headers = this.#token === undefined ? {} : { authorization: `Bearer ${this.#token}` }
      const either = AbortSignal.any([signal, silent.signal])
      response = await send(url, { method: options.method ?? 'GET', headers, signal: either }, body)
    } catch (error) {
      if (signal.aborted) throw error
      if (silent.signal.aborted) throw this.#unresponsiveError(options.method)
      throw new Error(
        `no member answers at ${this.#base.href} (${(error as NodeJS.ErrnoException).code ?? messageOf(error)}); start one with 'hearsay agent' or cluster.listen(), or set its address with --http`,
      )
    } finally {
      watch.end()
      answered.abort()
    }
    const { statusCode: status = 0 } = response
    if (status >= 200 && status < 300) return response
    const text = await readText(response)
    let error: ErrorBody | undefined
    try {
      error = (JSON.parse(text) as { error?: ErrorBody }).error
    } catch {
      // The response is not from a member, but from a proxy or another server.
    }
    const message = error?.message ?? `${this.#base.href} answered ${status}; is it a hearsay member?`
    const reason = error?.reason
    const hint =
      status === 401
        ? ' (set HEARSAY_TOKEN)'
        : reason?.is === 'unknown-path'
          ? `: /${path.split('?')[0]}; the member runs an older release, or the path in --http is wrong`
          : ''
    throw withReason(new ErrorResponse(status, error?.code ?? `HTTP_${status}`, message + hint), reason)
  }

  /**
   * Resolves with the JSON of the response. Rejects with an {@link ErrorResponse}, or with an error that
   * explains why there was no response.
   */
  async request<T>(path: string, options: RequestOptions = {}): Promise<T> {
    return JSON.parse(await readText(this.download(path, options))) as T
  }

  /** Yields the server-sent events of a response as they arrive. Finishes when the member leaves. */
  stream(path: string, options: RequestOptions = {}): AsyncGenerator<StreamedEvent, void, undefined> {
    return parseServerSentEvents(this.download(path, options))
  }

  /** Returns the bytes of a response as they arrive. */
  async *download(path: string, options: RequestOptions): AsyncGenerator<Uint8Array, void, undefined> {
    const silent = new AbortController()
    const body = await this.#send(path, options, silent)
    const watch = watchSilence(STREAM_SILENCE_LIMIT, silent)
    try {
      for await (const chunk of body) {
        watch.heard()
        yield chunk
      }
    } catch (error) {
      if (silent.signal.aborted) throw this.#unresponsiveError()
      if ((options.signal ?? this.#signal()).aborted) throw error
      // The connection broke. Either the member exited, or it disconnected this client for reading too
      // slowly.
      const why = 'its process exited, or the output of this command was read too slowly'
      throw new Error(`the connection to the member at ${this.#base.href} was lost: ${why}`)
    } finally {
      watch.end()
    }
  }
}

/** Parses server-sent events from a response body. */
async function* parseServerSentEvents(
  body: AsyncIterable<Uint8Array>,
): AsyncGenerator<StreamedEvent, void, undefined> {
  const decoder = new TextDecoder()
  let text = ''
  for await (const chunk of body) {
    text += decoder.decode(chunk, { stream: true })
    const parts = text.split('\n\n')
    text = parts.pop() ?? ''
    for (const part of parts) {
      const found = /^event: (.*)\ndata: (.*)$/s.exec(part)
      if (found?.[1] === undefined) continue
      yield { type: found[1], data: JSON.parse(found[2] ?? '{}') as Record<string, unknown> }
    }
  }
}

/**
 * Builds a path whose last segment is arbitrary text, such as a key. `.` and `..` go into the query instead,
 * because URLs drop such segments.
 */
export function pathWithSegment(prefix: string, text: string): string {
  const encoded = encodeURIComponent(text)
  return text === '.' || text === '..' ? `${prefix}?name=${encoded}` : prefix + encoded
}
