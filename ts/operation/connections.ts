import { once } from 'node:events'
import { type Server, Socket } from 'node:net'
import { setImmediate } from '../common/timers.js'

/**
 * Lists a server's open sockets, including the WebSockets that `closeAllConnections` misses. It relies on the
 * undocumented `process._getActiveHandles`, and returns an empty list if that function is missing.
 */
export function socketsOf(server: Server): Socket[] {
  const { _getActiveHandles: list } = process as { _getActiveHandles?: () => unknown[] }
  const isOurs = (handle: unknown): handle is Socket =>
    handle instanceof Socket && (handle as { server?: unknown }).server === server
  return list?.call(process).filter(isOurs) ?? []
}

/**
 * Whether all of a server's HTTP/1 connections have closed. Upgraded connections, such as WebSockets, do
 * not count. Always false if this version of Node.js does not expose the server's connections.
 */
export function hasNoHttpConnections(server: Server): boolean {
  const name = Object.getOwnPropertySymbols(server).find((at) => at.description === 'http.server.connections')
  if (name === undefined) return false
  const { [name]: http } = server as unknown as Record<symbol, { all?: () => unknown[] } | undefined>
  return http?.all?.().length === 0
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
  for (let turn = 0; turn < 10; turn++) await new Promise((resolve) => setImmediate(resolve))
}
