// Real Socket.IO servers with the real adapter in virtual time, and clients that speak the protocol to them.
import { EventEmitter } from 'node:events'
import { Server, type Socket } from 'socket.io'
import { checkPackets, EVERYONE, Packet, Session } from './socket-io-checker.ts'
import { Host, Network } from './socket-io-network.ts'

const { createAdapter } = await import('../../ts/integrations/socket-io.ts')
const { EventLoopPacer } = await import('../../ts/integrations/socket-io/turns.ts')

export const KEEP_MS = 15_000
export const ROOMS = ['busy', 'slow', 'a', 'b', 'c']

export interface Verdict {
  /** Each breach of the guarantee for `recovered: true`. */
  wrong: string[]
  recovered: number
  /** Each reconnect that got a new session, without a cause that the manual lists for a healthy cluster. */
  failed: string[]
  /** How long each recovery took, in virtual milliseconds. */
  waitsMs: number[]
  offsetEvents: number
}

/** The server's end of a client's connection, with the members of an Engine.IO socket that Socket.IO uses. */
export class Connection extends EventEmitter {
  readonly protocol = 4
  readonly request = { headers: {}, connection: {} }
  readonly transport = { writable: true }
  readonly client: Client
  readonly server: ChatServer
  readonly openedAt: number
  readyState = 'open'
  socket: Socket | undefined
  /** Once set, the client reads nothing more, and the server does not notice. */
  isBroken = false
  lostPackets = 0
  middlewareEndsAt = Number.POSITIVE_INFINITY

  constructor(client: Client, server: ChatServer) {
    super()
    this.client = client
    this.server = server
    this.openedAt = server.network.time
  }

  write(text: string): void {
    if (this.isBroken) this.lostPackets++
    else if (this.readyState === 'open') this.client.read(text, this)
  }

  close(): void {
    this.readyState = 'closing'
    this.server.later(0, () => this.destroy())
  }

  destroy(): void {
    this.readyState = 'closed'
    this.server.connections.delete(this)
    this.emit('close', 'transport close')
    this.client.lose(this)
  }
}

export class ChatServer extends Host {
  readonly connections = new Set<Connection>()
  readonly #world: Application
  readonly #engine = Object.assign(new EventEmitter(), { close: () => this.#closeEngine() })
  io!: Server
  isListening = false
  isClosing = false

  /** Without `hasClients` it is a script that only emits. */
  constructor(world: Application, side: number, hasClients = true) {
    super(world, side)
    this.#world = world
    this.later(0, () => {
      const { recoveryBytesMax } = world
      const recovery = { maxDisconnectionDuration: KEEP_MS, skipMiddlewares: world.middlewareMs === 0 }
      this.io = new Server({
        adapter: createAdapter(this.cluster as never, { recoveryBytesMax }),
        ...(hasClients && { connectionStateRecovery: recovery }),
      })
      this.io.bind(this.#engine as never)
      this.io.use((socket, next) => {
        const connection = socket.conn as unknown as Connection
        connection.client.recordMiddleware(connection)
        this.later(world.upTo(world.middlewareMs), () => {
          connection.middlewareEndsAt = world.time
          next()
        })
      })
      this.io.on('connection', (socket) => world.admit(socket, socket.conn as unknown as Connection))
      this.isListening = hasClients
    })
  }

  accept(connection: Connection, auth: object): void {
    this.connections.add(connection)
    this.later(this.network.latency(), () => {
      if (!this.isListening || connection.readyState !== 'open') return connection.destroy()
      this.#engine.emit('connection', connection)
      connection.emit('data', `0${JSON.stringify(auth)}`)
    })
  }

  emit(room: string): void {
    const world = this.#world
    if (this.isClosing) return
    const packet = new Packet(world.packets.length, this, room)
    world.packets.push(packet)
    world.tracker = packet
    // The application reuses one object for all its emits.
    world.payload.id = packet.id
    ;(room === EVERYONE ? this.io : this.io.to(room)).emit('mail', world.payload)
    world.tracker = undefined
  }

  /** It accepts connections until Socket.IO closes the engine, as a worker behind a shared port does. */
  shutDown(): void {
    this.isClosing = true
    if (this.network.faults > 0) this.closedInFaultAt = this.network.time
    this.later(0, () => this.io.close(() => this.later(this.network.upTo(50), () => this.leave())))
  }

  crash(): void {
    this.stop('crashed')
    this.isListening = false
    for (const connection of this.connections) connection.client.lose(connection)
  }

  #closeEngine(): void {
    this.isListening = false
    for (const connection of this.connections) connection.close()
  }
}

/** Keeps its session ID and offset as socket.io-client does. */
export abstract class Client {
  readonly #world: Application
  readonly name: string
  connection: Connection | undefined
  isConnected = false
  session: Session | undefined
  #pid: string | undefined
  #offset: string | undefined
  /** The events that precede the confirmation of the connection. */
  #replay: string[] = []
  /** Whether the next reconnect may fail for a cause that the manual lists. */
  mayFail = false
  /** The last connections that have entered a middleware. */
  #attempts: Connection[] = []

  constructor(world: Application, name: string) {
    this.#world = world
    this.name = name
  }

  /** The rest of the application's `connection` handler. */
  abstract greet(socket: Socket, session: Session): void

  protected abstract onLost(): void

  dial(server: ChatServer): Connection {
    const world = this.#world
    const connection = new Connection(this, server)
    this.connection = connection
    world.log?.(`${this.name} dials ${server.name} with offset ${this.#offset}`)
    server.accept(connection, { pid: this.#pid, offset: this.#offset })
    return connection
  }

  read(text: string, connection: Connection): void {
    if (text[0] === '0') this.#confirm(JSON.parse(text.slice(1)).pid, connection)
    else if (text[0] === '2' && this.isConnected) this.#handle(text)
    else if (text[0] === '2') this.#replay.push(text)
  }

  /** Gives a connection up. */
  lose(connection: Connection): void {
    const world = this.#world
    if (connection !== this.connection) return
    world.log?.(`${this.name} loses ${connection.server.name}`)
    connection.isBroken = true
    this.connection = undefined
    this.isConnected = false
    this.#replay = []
    this.onLost()
  }

  /** A reconnect fails while an earlier attempt is in a middleware of the same server. */
  recordMiddleware(connection: Connection): void {
    const { server, openedAt } = connection
    if (this.#attempts.some((other) => other.server === server && other.middlewareEndsAt > openedAt))
      this.mayFail = true
    this.#attempts = [...this.#attempts.slice(-4), connection]
  }

  #confirm(pid: string, connection: Connection): void {
    const world = this.#world
    const { verdict, time } = world
    if (pid === this.#pid) {
      verdict.recovered++
      verdict.waitsMs.push(time - connection.openedAt)
    } else if (this.#offset !== undefined && !this.mayFail && !this.session?.isEnded)
      verdict.failed.push(`${this.session?.name} on ${connection.server.name} at ${time.toFixed(0)}`)
    this.#pid = pid
    this.mayFail = false
    this.isConnected = true
    this.session = world.sessionOf(pid, this)
    for (const text of this.#replay.splice(0)) this.#handle(text)
  }

  #handle(text: string): void {
    const world = this.#world
    const event = JSON.parse(text.slice(1))
    this.#offset = event.at(-1)
    if (event[0] === 'hearsay:offset') world.verdict.offsetEvents++
    if (event[0] === 'mail')
      this.session?.received.push({ packet: world.packets[event[1].id] as Packet, at: world.time })
    world.log?.(`${this.session?.name} reads ${text}`)
  }
}

export const pidOf = (socket: Socket): string => (socket as unknown as { pid: string }).pid

/** The servers, clients and packets of one history. */
export abstract class Application extends Network {
  readonly servers: ChatServer[] = []
  readonly packets: Packet[] = []
  readonly payload = { id: 0 }
  readonly verdict: Verdict = { wrong: [], recovered: 0, failed: [], waitsMs: [], offsetEvents: 0 }
  readonly sessions = new Map<string, Session>()
  readonly clients: Client[] = []
  /** The longest time that a middleware takes. With 0, recovered clients skip it. */
  abstract readonly middlewareMs: number
  recoveryBytesMax: number | undefined

  addServer(side: number): ChatServer {
    const server = new ChatServer(this, side)
    this.servers.push(server)
    server.later(0, () =>
      this.log?.(`${server.name} starts on side ${side} as ${server.io.sockets.adapter['uid' as never]}`),
    )
    return server
  }

  moveHosts(hosts: readonly Host[], side: number): void {
    const moved = hosts.filter((host) => host.side !== side)
    this.log?.(`${moved.map(({ name }) => name)} move to side ${side}`)
    for (const host of moved) host.side = side
    for (const host of moved) this.detect(host)
  }

  /** Call it when the application has changed a socket's rooms. */
  recordRooms(socket: Socket, session: Session, rooms: ReadonlySet<string>): void {
    socket.data = { changes: session.roomChanges.push({ at: this.time, rooms }) }
    this.log?.(`${session.name} has rooms ${[...rooms]}`)
  }

  sessionOf(pid: string, client: Client): Session {
    const session = this.sessions.get(pid) ?? new Session(`${client.name}/${this.sessions.size}`)
    this.sessions.set(pid, session)
    return session
  }

  /** The application's `connection` handler. */
  admit(socket: Socket, connection: Connection): void {
    const { client, server } = connection
    if (connection.readyState !== 'open') return
    const session = this.sessionOf(pidOf(socket), client)
    const { time } = this
    this.log?.(
      `${session.name} connects to ${server.name}, recovered: ${socket.recovered}, read: ${!connection.isBroken}`,
    )
    connection.socket = socket
    session.visits.push({ host: server, at: time, ...(!connection.isBroken && { readAt: time }) })
    if (!socket.recovered) {
      socket.data = { changes: session.roomChanges.push({ at: time, rooms: new Set([EVERYONE]) }) }
    }
    // The client has given this attempt up, and may have changed its rooms elsewhere since.
    if (connection !== client.connection) {
      // If it has overtaken a later attempt, the session no longer matches the client's offset.
      if ((session.visits.at(-2)?.at ?? 0) > connection.openedAt) client.mayFail = true
      return
    }
    const where = `${session.name} on ${server.name} at ${time.toFixed(0)}`
    const isRight = (room: string): boolean => socket.rooms.has(room) === session.rooms.has(room)
    if (session.isEnded) this.verdict.wrong.push(`revived: ${where}`)
    else if (!ROOMS.every(isRight) || socket.data.changes !== session.roomChanges.length)
      this.verdict.wrong.push(`stale: ${where}`)
    client.greet(socket, session)
    this.onAdmitted(socket, connection)
  }

  protected onAdmitted(_socket: Socket, _connection: Connection): void {}

  /** Runs a history, and checks what the clients have read. */
  async judge(history: () => Promise<void>): Promise<Verdict> {
    const [{ random }, { next }] = [Math, EventLoopPacer.prototype]
    Math.random = this.random
    EventLoopPacer.prototype.next = () => new Promise((resolve) => this.at(0.1, resolve))
    try {
      await history()
    } finally {
      Math.random = random
      EventLoopPacer.prototype.next = next
      // Socket.IO holds a real timer for each connection without a socket.
      for (const server of this.servers) for (const connection of server.connections) connection.emit('close')
    }
    for (const { session, isConnected } of this.clients) if (session && isConnected) session.isLast = true
    for (const session of this.sessions.values())
      this.verdict.wrong.push(...checkPackets(session, this.packets))
    return this.verdict
  }
}
