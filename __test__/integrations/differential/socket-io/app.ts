// A Socket.IO application whose handlers call back into the adapter, with its clients.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { type Namespace, Server, type ServerOptions, type Socket as ServerSocket } from 'socket.io'
import { io as connect, type Socket } from 'socket.io-client'
import { until } from '../../../support/until.ts'

export const CLIENTS = [0, 1, 2, 3, 4]
/** Client `n` stays in team `n % 2` while it is connected. */
export const TEAMS = ['team 0', 'team 1']
/** Each client starts in all of these rooms. */
export const FIRST_ROOMS = ['lobby', 'a', 'b']

export type Handler =
  | 'disconnecting'
  | 'disconnect'
  | 'create-room'
  | 'join-room'
  | 'leave-room'
  | 'delete-room'
  | 'outgoing'
  | 'event'
  | 'acknowledgement'
  | 'server-side event'

/** A run of a handler. `client` is undefined for an event that is not about one socket. */
export interface Occasion {
  handler: Handler
  server: number
  client: number | undefined
  namespace: Namespace
}

/** What happens to one client, and so starts the handlers. */
export type Stimulus =
  | { client: number; type: 'join'; rooms: string[] }
  | {
      client: number
      type:
        | 'leave'
        | 'kick'
        | 'quit'
        | 'drop'
        | 'outgoing'
        | 'event'
        | 'acknowledgement'
        | 'server-side event'
    }

export async function listen(options: Partial<ServerOptions>): Promise<Server> {
  const http = createServer().listen(0, '127.0.0.1')
  await once(http, 'listening')
  return new Server(http, { serveClient: false, pingInterval: 3_600_000, ...options })
}

export async function closeAll(servers: Server[]): Promise<void> {
  await Promise.all(servers.map((io) => new Promise((closed) => io.close(closed))))
}

/** One namespace on each server. Client `n` connects to server `n % servers.length`. */
export class App {
  readonly sockets: ServerSocket[] = []
  /** The events that each client has received, and the reason of its disconnect. */
  readonly received: string[][] = CLIENTS.map(() => [])
  readonly #namespaces: Namespace[]
  readonly #clients: Socket[] = []
  #react: ((occasion: Occasion) => void) | undefined
  #occasions = 0

  constructor(servers: Server[], name: string) {
    this.#namespaces = servers.map((io) => io.of(name))
  }

  /** Connects the clients, runs `react` in each handler until the application is quiet, and returns its rooms. */
  async run(stimulus: Stimulus, react: (occasion: Occasion) => void): Promise<unknown> {
    try {
      for (const [server, namespace] of this.#namespaces.entries()) {
        this.#addHandlers(namespace, server)
        await until(async () => (await namespace.adapter.serverCount()) === this.#namespaces.length)
      }
      for (const client of CLIENTS) await this.#connect(client)
      this.#react = react
      await this.#apply(stimulus)
      await this.#settle()
      return this.#namespaces.map((namespace) => this.#describe(namespace))
    } finally {
      this.#react = undefined
      for (const client of this.#clients) client.off('disconnect').disconnect()
    }
  }

  #handle(handler: Handler, server: number, id?: string): void {
    const client = id === undefined ? undefined : this.sockets.findIndex((socket) => socket.id === id)
    this.#occasions++
    this.#react?.({ handler, server, client, namespace: this.#namespaces[server] as Namespace })
  }

  #addHandlers(namespace: Namespace, server: number): void {
    for (const handler of ['create-room', 'join-room', 'leave-room', 'delete-room'] as const)
      namespace.adapter.on(handler, (_room, id) => this.#handle(handler, server, id))
    namespace.on('server-side event', () => this.#handle('server-side event', server))
    namespace.on('connection', (socket) => {
      const { client } = socket.handshake.auth
      this.sockets[client] = socket
      socket.join([TEAMS[client % TEAMS.length] as string, ...FIRST_ROOMS])
      for (const handler of ['disconnecting', 'disconnect', 'event'] as const)
        socket.on(handler, () => this.#handle(handler, server, socket.id))
      socket.onAnyOutgoing((event) => event === 'outgoing' && this.#handle('outgoing', server, socket.id))
      socket.on('flush', (ack) => ack())
    })
  }

  async #connect(client: number): Promise<void> {
    const { server, name } = this.#namespaces[client % this.#namespaces.length] as Namespace
    const { port } = server.httpServer.address() as AddressInfo
    const options = { transports: ['websocket'], forceNew: true, reconnection: false, auth: { client } }
    const socket = connect(`http://127.0.0.1:${port}${name}`, options)
    const record = (what: string): unknown => this.received[client]?.push(what)
    this.#clients.push(socket.on('disconnect', record).onAny(record))
    socket.on('acknowledgement', (ack) => ack())
    await once(socket as never, 'connect')
  }

  async #apply(stimulus: Stimulus): Promise<void> {
    const { client, type } = stimulus
    const [served, socket] = [this.sockets[client] as ServerSocket, this.#clients[client] as Socket]
    const server = client % this.#namespaces.length
    const before = this.#occasions
    if (type === 'join') served.join(stimulus.rooms)
    else if (type === 'leave') served.leave('lobby')
    else if (type === 'kick') served.disconnect()
    else if (type === 'quit') socket.disconnect()
    else if (type === 'drop') socket.io.engine.close()
    else if (type === 'outgoing') served.emit(type)
    else if (type === 'event') socket.emit(type)
    else if (type === 'server-side event') served.nsp.serverSideEmit(type)
    else {
      const operator = served.nsp.to(served.id).timeout(60_000)
      operator.emit(type, () => this.#handle(type, server, served.id))
    }
    await until(() => this.#occasions > before, { everyMs: 1 })
  }

  async #settle(): Promise<void> {
    let before: number
    do {
      before = this.#occasions
      // Each request follows its server's earlier messages.
      if (this.#namespaces.length > 1)
        for (const namespace of this.#namespaces) await namespace.fetchSockets()
    } while (this.#occasions > before)
    for (const [client, socket] of this.#clients.entries()) {
      if (this.sockets[client]?.connected) await socket.emitWithAck('flush')
      else if (socket.connected) await once(socket as never, 'disconnect')
    }
  }

  /** Lists both of the adapter's tables, which a handler can make inconsistent. */
  #describe({ adapter }: Namespace): unknown {
    const labelOf = (name: string): string => {
      const client = this.sockets.findIndex(({ id }) => id === name)
      return client < 0 ? name : `client ${client}`
    }
    const list = (table: Map<string, Set<string>>): string[] =>
      [...table].map(([key, names]) => `${labelOf(key)}: ${[...names].map(labelOf).sort()}`).sort()
    return { rooms: list(adapter.rooms), sids: list(adapter.sids) }
  }
}
