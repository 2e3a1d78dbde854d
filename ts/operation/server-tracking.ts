// Records the connections that `shutdown` could not find later: nothing leads from a server to an idle HTTP/2
// session with TLS, or to a TLS connection that the server did not accept itself.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { Server, Socket } from 'node:net'
import { perProcess } from '../common/per-process.ts'
import { recordHandedSocket } from './connections.ts'
import { http2SessionsOf } from './http2-sessions.ts'

function onConnection(message: unknown): void {
  const { socket } = message as { socket: Socket }
  if (socket.server) http2SessionsOf(socket.server, socket)
}

function onRequest(message: unknown): void {
  const { server, socket } = message as { server: Server; socket: Socket }
  if ('encrypted' in socket && !server.listening) recordHandedSocket(server, socket)
}

const tracking = perProcess('server tracking', () => ({
  members: 0,
  listeners: Object.entries({ 'net.server.socket': onConnection, 'http.server.request.start': onRequest }),
}))

/**
 * Tracks the connections of this thread's servers until a member has stopped. The last member unsubscribes,
 * because a subscriber keeps its whole context in memory, such as a Jest test file.
 */
export function trackServersUntil(stopped: Promise<void>): void {
  if (tracking.members++ === 0) for (const [name, listener] of tracking.listeners) subscribe(name, listener)
  void stopped.then(() => {
    if (--tracking.members === 0)
      for (const [name, listener] of tracking.listeners) unsubscribe(name, listener)
  })
}
