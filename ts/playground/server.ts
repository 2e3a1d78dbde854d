import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { HearsayError, messageOf } from '../common/errors.ts'
import { clearInterval, setInterval } from '../common/timers.ts'
import { isLoopbackHost } from '../operation/http/access.ts'
import { findProxyHeader, isCrossOrigin, isFormPost } from '../operation/http/origin.ts'
import { pageHeaders } from '../operation/http/page-headers.ts'
import { EventStream, HttpError, readJson, sendError, sendJson, sendText } from '../operation/http/reply.ts'
import { checkAction } from './actions.ts'
import { Playground, SAMPLE_INTERVAL_MS } from './playground.ts'

/** Maximum open pages. */
const CLIENTS_MAX = 16
const BODY_BYTES_MAX = 4_096

export interface ServedPlayground {
  readonly url: string
  readonly playground: Playground
  /** Stops the server and all members. */
  close(): Promise<void>
}

/** Sends each field of the playground's view to the open pages whenever it changes. */
class Feed {
  readonly #playground: Playground
  /** The JSON of each field as a client last received it. */
  readonly #clients = new Map<EventStream, Map<string, string>>()

  constructor(playground: Playground) {
    this.#playground = playground
  }

  add(response: ServerResponse): void {
    if (this.#clients.size >= CLIENTS_MAX)
      throw new HttpError(503, `the playground is already open in ${CLIENTS_MAX} pages`)
    const stream = new EventStream(response)
    this.#clients.set(stream, new Map())
    stream.signal.addEventListener('abort', () => this.#clients.delete(stream))
    this.publish()
  }

  publish(): void {
    if (this.#clients.size === 0) return
    for (const [field, value] of Object.entries(this.#playground.view)) {
      const json = JSON.stringify(value)
      for (const [stream, sent] of this.#clients) {
        if (sent.get(field) !== json) stream.send(field, value)
        sent.set(field, json)
      }
    }
  }
}

/** Rejects requests that come through a proxy, by DNS rebinding, or from a page of another origin. */
function checkCaller(request: IncomingMessage, isPage: boolean): void {
  const host = (request.headers.host ?? '').replace(/:\d*$/, '')
  if (!isLoopbackHost(host) || findProxyHeader(request) !== undefined || request.httpVersion === '1.0')
    throw new HttpError(403, 'the playground serves only this machine: open it as localhost, without a proxy')
  // Any site may link to the page, which contains no data.
  if (!isPage && isCrossOrigin(request)) throw new HttpError(403, 'sent by a page of another origin')
  if (isFormPost(request)) throw new HttpError(415, 'a browser must send Content-Type: application/json')
}

/**
 * Starts the members, and serves `html` and its API on 127.0.0.1.
 *
 * @throws `ERR_HEARSAY_BIND` if the port is taken, or the errors of `Cluster.start`.
 */
export async function servePlayground(options: {
  port: number
  members: number
  /** The cluster size of the opening story. Default `members`. */
  openingMembers?: number
  html: Buffer
}): Promise<ServedPlayground> {
  const { port, members, openingMembers = members, html } = options
  const headers = pageHeaders(html)
  const playground = await Playground.start(members, openingMembers)
  const feed = new Feed(playground)

  async function handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const route = `${request.method} ${request.url?.replace(/\?.*$/s, '')}`
    const isPage = route === 'GET /' || route === 'HEAD /'
    checkCaller(request, isPage)
    if (isPage) return sendText(response, 200, html, headers)
    if (route === 'GET /events') return feed.add(response)
    if (route !== 'POST /actions') throw new HttpError(404, 'the playground has no such route')
    if (Number(request.headers['content-length']) > BODY_BYTES_MAX)
      throw new HttpError(413, `the input is too long: an action has at most ${BODY_BYTES_MAX} bytes`)
    const { body } = await readJson(request, BODY_BYTES_MAX)
    await playground.act(checkAction(body))
    feed.publish()
    sendJson(response, 200, {})
  }

  const server = createServer((request, response) => {
    handle(request, response).catch((error) => sendError(response, error))
  })
  try {
    await once(server.listen(port, '127.0.0.1'), 'listening')
  } catch (cause) {
    await playground.close()
    const text = `cannot serve the playground on 127.0.0.1:${port}: ${messageOf(cause)}`
    throw new HearsayError('ERR_HEARSAY_BIND', text, { cause })
  }
  const timer = setInterval(() => feed.publish(), SAMPLE_INTERVAL_MS)
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}/`,
    playground,
    async close() {
      clearInterval(timer)
      server.close()
      server.closeAllConnections()
      await playground.close()
    },
  }
}
