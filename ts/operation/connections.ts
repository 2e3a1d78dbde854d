import { once } from 'node:events'
import { type Server, Socket } from 'node:net'
import { setImmediate } from '../common/timers.js'

/**
 * Lists a server's open sockets, including WebSockets, which `closeAllConnections` misses. It relies on an
 * undocumented list in Node.js, and returns none if that is unavailable.
 */
function socketsOf(server: Server): Socket[] {
  const { _getActiveHandles: list } = process as { _getActiveHandles?: () => unknown[] }
  const isOurs = (handle: unknown): handle is Socket =>
    handle instanceof Socket && (handle as { server?: unknown }).server === server
  return list?.call(process).filter(isOurs) ?? []
}

/**
 * Whether a server has no HTTP connections left, as opposed to upgraded ones. Always false if this version of
 * Node.js does not expose them.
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
  // Wrappers of a socket, such as TLS and WebSocket, close a few event loop turns after it.
  for (let turn = 0; turn < 10; turn++) await new Promise((resolve) => setImmediate(resolve))
}
