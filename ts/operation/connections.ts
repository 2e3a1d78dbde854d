import { once } from 'node:events'
import { Server, Socket } from 'node:net'
import { perProcess } from '../common/per-process.ts'
import { nextTurn } from '../common/timers.ts'

/** The properties that Node.js adds to a server's sockets. An upgraded connection has no `parser`. */
interface ServerSocket extends Socket {
  parser?: unknown
  /** The response in progress. */
  _httpMessage?: unknown
}

/** Reads a property whose key is another module's private symbol. */
function symbolProperty<T>(owner: object, description: string): T | undefined {
  const key = Object.getOwnPropertySymbols(owner).find((symbol) => symbol.description === description)
  return key && Reflect.get(owner, key)
}

/**
 * The servers inside a framework's object, such as Fastify's `app` or Socket.IO's `io`, whose own `close` would cut
 * responses. On `localhost`, Fastify has a server for each address.
 */
export function innerServersOf(framework: object): Server[] {
  const { server, httpServer } = framework as Record<string, unknown>
  const bindings = symbolProperty<unknown[]>(framework, 'fastify.serverBindings') ?? []
  return [server, httpServer, ...bindings].filter((inner) => inner instanceof Server)
}

const handedSockets = perProcess('handed TLS sockets', () => new WeakMap<Server, Set<Socket>>())

/** Adds a TLS connection to {@link socketsOf}, for a server that did not accept that connection itself. */
export function recordHandedSocket(server: Server, socket: Socket): void {
  const sockets = handedSockets.getOrInsertComputed(server, () => new Set<Socket>())
  if (!sockets.has(socket)) sockets.add(socket.once('close', () => sockets.delete(socket)))
}

/**
 * Lists a server's open sockets, including the WebSockets that `closeAllConnections` misses. It relies on the
 * undocumented `process._getActiveHandles`, and returns an empty list if that function is missing.
 */
export function socketsOf(server: Server): Socket[] {
  const { _getActiveHandles: list } = process as { _getActiveHandles?: () => unknown[] }
  // HTTP/2 keeps the server in a private property.
  const isOurs = (handle: unknown): handle is Socket =>
    handle instanceof Socket &&
    (handle.server === server ||
      Object.getOwnPropertySymbols(handle).some(
        (key) => key.description === 'server' && Reflect.get(handle, key) === server,
      ))
  return [...(list?.call(process).filter(isOurs) ?? []), ...(handedSockets.get(server) ?? [])]
}

/** Whether an HTTP/1 connection has a request in flight, or is still waiting for its first request. */
export function isServingRequest({ destroyed, parser, _httpMessage, bytesWritten }: ServerSocket): boolean {
  return !destroyed && Boolean(parser) && (Boolean(_httpMessage) || bytesWritten === 0)
}

/** The list in which Node.js keeps the parsers of a server's HTTP/1 connections. */
interface HttpConnections {
  all?(): unknown[]
  idle?(): { socket?: ServerSocket }[]
}

const httpConnectionsOf = (server: object): HttpConnections | undefined =>
  symbolProperty(server, 'http.server.connections')

/**
 * Whether all of a server's HTTP/1 connections have closed. Upgraded connections, such as WebSockets, do
 * not count. Always false if this version of Node.js does not expose the server's connections.
 */
export function hasNoHttpConnections(server: Server): boolean {
  return httpConnectionsOf(server)?.all?.().length === 0
}

/**
 * Node.js counts a connection as idle once `end` was called on its response, and would destroy it with unsent
 * data. The method itself is replaced, because `close`, Fastify and Socket.IO call it too.
 */
export function spareUnsentResponses(server: { closeIdleConnections?(): void }): void {
  const connections = httpConnectionsOf(server)
  if (connections?.idle === undefined) return
  server.closeIdleConnections = () => {
    for (const { socket } of connections.idle?.() ?? []) if (!socket?._httpMessage) socket?.destroy()
  }
}

/**
 * Destroys all connections of a server that has stopped accepting. Resolves when their `close` listeners have
 * run.
 */
export async function destroyConnections(server: Server): Promise<void> {
  const closed = socketsOf(server).map(async (socket) => {
    const end = once(socket, 'close').catch(() => {})
    socket.destroy()
    await end
  })
  await Promise.all(closed)
  // Wait for the TLS and WebSocket wrappers too, which close a few event loop turns after their socket.
  for (let turn = 0; turn < 10; turn++) await nextTurn()
}
