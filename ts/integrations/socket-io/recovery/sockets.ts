import { nextTick } from '../../../common/timers.ts'
import type { ServerSocket } from './connections.ts'
import type { Recovery } from './recovery.ts'

/** The internal methods of a Socket.IO namespace that mark the end of a socket. */
export interface SocketLifecycle {
  /** Runs the middlewares. In the tick after `done`, Socket.IO connects or discards the socket. */
  run(socket: ServerSocket, done: (error?: unknown) => void): void
  _remove(socket: ServerSocket): void
}

/**
 * Reports to recovery when a socket disconnects or leaves the middlewares. The adapter's `delAll` cannot do that,
 * because `socket.leaveAll()` calls it too.
 */
export function followSockets(namespace: SocketLifecycle, recovery: Recovery): void {
  const { run, _remove } = namespace
  namespace.run = (socket, done) =>
    run.call(namespace, socket, (error) => {
      done(error)
      if (socket.recovered) nextTick(() => recovery.finishAttempt(socket.id))
    })
  namespace._remove = (socket) => {
    recovery.connections.delete(socket)
    _remove.call(namespace, socket)
  }
}
