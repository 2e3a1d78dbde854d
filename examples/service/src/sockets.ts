// Pushes messages and the list of online users to browsers.
import type { Server as HttpServer } from 'node:http'
import type { Request, RequestHandler } from 'express'
import { Server } from 'socket.io'
import type { Shared } from './shared.js'

export function attachSockets(
  http: HttpServer,
  sessions: RequestHandler,
  { adapter, online }: Shared,
): Server {
  const io = new Server(http, {
    adapter,
    connectionStateRecovery: { skipMiddlewares: false },
    // Long-polling would need sticky sessions.
    transports: ['websocket'],
    // Browsers leave a frozen server after 10 s, instead of 45 s.
    pingInterval: 5_000,
    pingTimeout: 5_000,
  })
  io.engine.use(sessions)
  // Socket.IO replays missed messages before 'connection', so a check there would be too late after a logout.
  io.engine.use((request: Request, _response: unknown, next: (error?: Error) => void) =>
    next(request.session.user === undefined ? new Error('not logged in') : undefined),
  )
  // A tab recovers its rooms, even if another user has since logged in with the same browser.
  io.use((socket, next) => {
    const room = `user:${(socket.request as Request).session.user?.name}`
    next(socket.recovered && !socket.rooms.has(room) ? new Error('another user has logged in') : undefined)
  })

  io.on('connection', (socket) => {
    const { user, id } = (socket.request as Request).session
    if (user === undefined) return void socket.disconnect(true)
    void socket.join([`user:${user.name}`, `session:${id}`])
    // Socket.IO can recover a connection only after it has received an event.
    if (!socket.recovered) socket.emit('welcome')
    if (socket.handshake.auth.lobby !== true) return

    void socket.join('lobby')
    const tab = online.add('lobby', user.name)
    socket.on('disconnect', () => tab.remove())
    io.local.to(socket.id).emit('people', online.list('lobby'))
  })
  // Every server has the whole list, and notifies only its own clients.
  online.watch('lobby', (changes) => io.local.to('lobby').emit('changes', changes))
  return io
}
