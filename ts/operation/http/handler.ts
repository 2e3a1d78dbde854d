import type { IncomingMessage, ServerResponse } from 'node:http'
import type { ClusterEvent } from '../../members/events.ts'
import type { OperatedCluster } from '../operated.ts'
import { valueBytesMaxOf } from '../value-limit.ts'
import { Access, type AccessOptions, type Credential, isMutatingRequest } from './access.ts'
import { AuditLog } from './audit.ts'
import { EventFeed } from './feed.ts'
import {
  HttpError,
  type JsonBody,
  type MountedRequest,
  readJson,
  sendError,
  sendJson,
  unknownPathError,
} from './reply.ts'
import { routes, stateRoutes } from './routes.ts'
import { exposedState } from './state.ts'
import { rejectInexactNumbers, rejectLargeNumbers, rejectUnknownNames } from './values.ts'

/** Options of `cluster.requestHandler`. */
export interface HandlerOptions extends AccessOptions {
  /**
   * The path prefix to serve, such as `/cluster`. Other requests go to `next`, or get a 404. Default: no
   * prefix.
   */
  path?: string | undefined
  /**
   * Enables `hearsay backup` and `hearsay restore`, which read and write all namespaces, including session
   * IDs. Default `false`.
   *
   * Both need full access: `readToken` is not enough.
   */
  allowBackup?: boolean | undefined
}

/** A Fastify request: the Node.js request in `raw`, and the parsed body. */
export interface WrappedRequest {
  readonly raw: IncomingMessage
  readonly body?: unknown
}

/** A Fastify reply. */
export interface WrappedReply {
  readonly raw: ServerResponse
  /** Stops Fastify from sending its own response. */
  hijack(): unknown
}

/**
 * A request handler for `node:http`, Express, Connect, NestJS or Fastify. It also works after a body parser.
 */
export type RequestHandler = (
  request: IncomingMessage | WrappedRequest,
  response: ServerResponse | WrappedReply,
  next?: (error?: unknown) => void,
) => void

/** Paths that need no token, because they reveal no cluster data. */
const PUBLIC_PATHS: ReadonlySet<string> = new Set(['', '/healthz', '/readyz'])

/** The start of an absolute URL, which a proxy may send in place of a path. */
const ORIGIN = /^https?:\/\/(?:[\w.-]+|\[[\da-f:.]+\])(?::\d+)?(?:\/|$)/i

/** A `.` or `..` segment, in each spelling that `new URL` resolves. */
const DOT_SEGMENT = /[/\\](?:\.|%2e){1,2}(?:[/\\]|$)/i

/**
 * Splits a request target into its path, exactly as sent, and its query.
 *
 * The application's guard must see the same route as this handler. Some routers resolve dot segments and a
 * leading `//`, and others do not, so the result for such a path is undefined.
 */
function splitTarget(target: string): { path: string; query: URLSearchParams } | undefined {
  const [, path, query] = /^(\/(?![/\\])[^?#]*)(\?[^#]*)?/.exec(target) ?? []
  return path === undefined || DOT_SEGMENT.test(path)
    ? undefined
    : { path, query: new URLSearchParams(query) }
}

function percentDecode(text: string, what: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    throw new HttpError(400, `the ${what} is not valid UTF-8 in percent-encoding`)
  }
}

/**
 * Splits `/v1/namespaces/NAME/...` into the namespace and the remaining route. The namespace is part of the
 * path because an older member might ignore a query parameter, and write to `cluster.state` instead.
 */
function splitNamespace(path: string): { namespace?: string; path: string } {
  const [, name, rest] = /^\/v1\/namespaces\/([^/]+)(\/.*)$/.exec(path) ?? []
  return name === undefined ? { path } : { namespace: percentDecode(name, 'path'), path: `/v1${rest}` }
}

/** Serves one member's HTTP routes: the live page, probes, metrics and everything under `/v1/`. */
export class HttpHandler {
  readonly #cluster: OperatedCluster
  readonly #access: Access
  readonly #audit: AuditLog
  readonly #path: string
  /** Whether unknown query parameters are allowed, because a custom `authorize` may read them. */
  readonly #allowsUnknownParameters: boolean
  readonly #allowsBackup: boolean
  readonly #feed: EventFeed
  readonly #events: AsyncIterableIterator<ClusterEvent>
  /** Resolves when the member has stopped or {@link end} has been called. */
  readonly ended: Promise<void>

  /** Throws `ERR_HEARSAY_STOPPED` if the member has stopped. */
  constructor(cluster: OperatedCluster, options: HandlerOptions) {
    this.#cluster = cluster
    this.#audit = new AuditLog(cluster)
    this.#access = new Access(options, this.#audit)
    this.#path = (options.path ?? '').replace(/\/+$/, '')
    this.#allowsUnknownParameters = options.authorize !== undefined
    this.#allowsBackup = options.allowBackup === true
    this.#feed = new EventFeed(cluster)
    this.#events = cluster.events()
    this.ended = this.#feed.run(this.#events)
  }

  /** Stops following the cluster's events and log. */
  end(): void {
    void this.#events.return?.()
  }

  readonly handle: RequestHandler = (request, response, next) => {
    if (!('raw' in response)) this.#route(request as IncomingMessage, response, next)
    else {
      const { raw, body } = request as WrappedRequest
      response.hijack()
      this.#route(Object.assign(raw, { body }), response.raw)
    }
  }

  #route(request: IncomingMessage, response: ServerResponse, next?: (error?: unknown) => void): void {
    const text = request.url ?? '/'
    // A guard that compares `request.url` with the prefix would miss an absolute URL.
    const target = splitTarget(this.#path === '' ? text.replace(ORIGIN, '/') : text)
    if (target?.path === this.#path || target?.path.startsWith(`${this.#path}/`)) {
      const path = target.path.slice(this.#path.length).replace(/^\/$/, '')
      this.#runRoute(request, response, path, target.query).catch((error) => sendError(response, error))
    } else if (next !== undefined) next()
    else if (target === undefined) sendError(response, new HttpError(400, 'the path is malformed'))
    else sendError(response, unknownPathError())
  }

  #checkQueryParameters(request: IncomingMessage, query: URLSearchParams, known: readonly string[]): void {
    const text = /\?(.*)/.exec(request.url ?? '')?.[1] ?? ''
    // Treat a percent sign without hex digits as literal, as `URLSearchParams` does.
    percentDecode(text.replace(/%(?![\da-f]{2})/gi, '%25'), 'query string')
    // Ignore cache-busting parameters such as `_=1`.
    const names = [...query.keys()].filter((name) => !name.startsWith('_'))
    if (!this.#allowsUnknownParameters) rejectUnknownNames(names, known, 'parameter')
  }

  async #checkAccess(request: IncomingMessage): Promise<Credential> {
    try {
      return await this.#access.check(request)
    } catch (error) {
      if (isMutatingRequest(request)) this.#audit.denied(request, error)
      throw error
    }
  }

  async #runRoute(
    request: MountedRequest,
    response: ServerResponse,
    fullPath: string,
    query: URLSearchParams,
  ): Promise<void> {
    const credential = PUBLIC_PATHS.has(fullPath) ? undefined : await this.#checkAccess(request)
    const { namespace, path } = splitNamespace(fullPath)
    const matching = (namespace === undefined ? routes : stateRoutes).filter(
      ({ at }) => path === at || (at.endsWith('/') && path.startsWith(at)),
    )
    const longest = Math.max(0, ...matching.map(({ at }) => at.length))
    const candidates = matching.filter(({ at }) => at.length === longest)
    if (candidates.length === 0) throw unknownPathError()
    const method = request.method === 'HEAD' ? 'GET' : request.method
    const route = candidates.find((candidate) => candidate.method === method)
    if (route === undefined) {
      const methods = candidates.map((candidate) => candidate.method).join(', ')
      throw new HttpError(405, `this path allows only ${methods}`, { allow: methods })
    }
    if (route.isBackup && !this.#allowsBackup) {
      const remedy =
        'set the option allowBackup of listen or requestHandler, or start an agent with --allow-backup'
      const error = new HttpError(403, `backup and restore are disabled on this member: ${remedy}`)
      this.#audit.denied(request, error)
      throw error
    }
    const cluster = this.#cluster
    const state = namespace === undefined ? cluster.state : exposedState(cluster, namespace)
    const named = route.at.endsWith('/') ? ['name'] : []
    if (route.query !== 'any') this.#checkQueryParameters(request, query, [...(route.query ?? []), ...named])
    const rest = percentDecode(path.slice(route.at.length), 'path') || (query.get('name') ?? '')
    const { body, text }: JsonBody =
      method === 'GET' || method === 'DELETE'
        ? { body: {}, text: '' }
        : await readJson(request, valueBytesMaxOf(this.#cluster))
    rejectUnknownNames(Object.keys(body), route.body ?? [], 'field')
    if (text !== undefined) rejectInexactNumbers(text)
    // A backup has its values in base64, and must be restorable with a counter of any size.
    else if (!route.isBackup) rejectLargeNumbers(body)
    const call = { cluster, state, namespace, feed: this.#feed, request, response, query, rest, body }
    const run = (): unknown => route.answer(call)
    const facts = {
      route: route.at,
      ...(namespace === undefined ? {} : { namespace }),
      credential,
      ...route.logged?.(call),
    }
    const answer = await (isMutatingRequest(request) ? this.#audit.change(request, rest, facts, run) : run())
    if (answer !== undefined) sendJson(response, 200, answer)
  }
}
