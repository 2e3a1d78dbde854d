import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { ExecutionContext } from 'ava'
import { Server, type ServerOptions, type Socket as ServerSocket } from 'socket.io'
import { io as connect, type Socket } from 'socket.io-client'
import type { Cluster } from '../../ts/index.ts'
import { type AdapterOptions, createAdapter } from '../../ts/integrations/socket-io.ts'
import { Inbound } from '../../ts/messages/inbound.ts'
import { until } from './until.ts'

export interface ChatServer {
  io: Server
  url: string
  close(): Promise<unknown>
  /** Delays the broadcasts that this server receives, until the returned function is called. */
  lag(): () => void
}

/** Starts a server with connection state recovery, which welcomes each new client and joins it to a room. */
export async function chatServer(
  t: ExecutionContext,
  cluster: Cluster,
  {
    maxDisconnectionDuration = 600_000,
    skipMiddlewares = true,
    ...options
  }: AdapterOptions & ServerOptions['connectionStateRecovery'] = {},
): Promise<ChatServer> {
  let delayed: (() => unknown)[] | undefined
  const { subscribe } = Inbound.prototype
  Inbound.prototype.subscribe = function (topic, shape, handler) {
    return subscribe.call(this, topic, shape, (payload, sender) => {
      const handle = (): unknown => handler(payload as never, sender)
      return delayed === undefined ? handle() : delayed.push(handle)
    })
  }
  const http = createServer().listen(0, '127.0.0.1')
  const io = new Server(http, {
    adapter: createAdapter(cluster, { requestsTimeout: 60_000, ...options }),
    connectionStateRecovery: { maxDisconnectionDuration, skipMiddlewares },
  })
  Inbound.prototype.subscribe = subscribe
  io.on('connection', (socket) => {
    socket.on('flush', (ack) => ack())
    if (socket.recovered) return
    socket.join(socket.handshake.auth.room)
    socket.emit('welcome')
  })
  const close = (): Promise<unknown> => new Promise((resolve) => io.close(resolve))
  t.teardown(() => io.close())
  await once(http, 'listening')
  const lag = (): (() => void) => {
    const queue: (() => unknown)[] = []
    delayed = queue
    return () => {
      delayed = undefined
      for (const handle of queue) handle()
    }
  }
  return { io, url: `http://127.0.0.1:${(http.address() as AddressInfo).port}`, close, lag }
}

/** Resolves when all other servers have handled the broadcasts of these servers. */
export async function settle(...senders: ChatServer[]): Promise<void> {
  for (const { io } of senders) await io.in('no such room').fetchSockets()
}

/** A client that records its `mail` events, and reconnects only on request. */
export class ChatUser {
  readonly socket: Socket
  readonly mail: unknown[] = []
  at: ChatServer

  private constructor(at: ChatServer, room: string) {
    this.at = at
    this.socket = connect(at.url, {
      transports: ['websocket'],
      forceNew: true,
      reconnection: false,
      auth: { room },
    })
    this.socket.on('mail', (mail) => this.mail.push(mail))
  }

  static async connect(t: ExecutionContext, at: ChatServer, room = 'room'): Promise<ChatUser> {
    const user = new ChatUser(at, room)
    t.teardown(() => user.socket.disconnect())
    await once(user.socket as never, 'welcome')
    return user
  }

  /** This client's socket on its server. */
  get remote(): ServerSocket {
    return this.at.io.sockets.sockets.get(this.socket.id ?? '') as never
  }

  /** Loses all further packets of the current connection, which the server does not notice. */
  losePackets(): void {
    this.socket.io.engine.off('data')
  }

  async disconnect(): Promise<void> {
    const { remote, socket } = this
    socket.io.engine.close()
    await until(() => !socket.connected && !remote?.connected)
  }

  dial(to: ChatServer): void {
    this.at = to
    Object.assign(this.socket.io, { uri: to.url })
    this.socket.connect()
  }

  /** Reconnects to a server, and resolves with `socket.recovered`. */
  async move(to: ChatServer): Promise<boolean> {
    await this.disconnect()
    this.dial(to)
    await once(this.socket as never, 'connect')
    return this.socket.recovered
  }

  /** Resolves with all mail that the server has written so far. */
  async received(): Promise<unknown[]> {
    await this.socket.emitWithAck('flush')
    return this.mail
  }
}
