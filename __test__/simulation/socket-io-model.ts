// Real Socket.IO servers with the real adapter in virtual time, and clients that speak the protocol to them.
import { EventEmitter } from 'node:events'
import { Server, type Socket } from 'socket.io'
import { Scheduler } from '../support/scheduler.js'
import { checkPackets, EVERYONE, Packet, Session } from './socket-io-checker.js'
import { Host, Network } from './socket-io-network.js'

const { createAdapter } = await import('../../ts/integrations/socket-io.js')
const { EventLoopPacer } = await import('../../ts/integrations/socket-io/turns.js')

/** With `quiet`, clients keep their offsets, so only the rules for sessions tell a stale copy from the latest. */
export type Trouble =
  | 'quiet'
  | 'deploy'
  | 'script'
  | 'crash'
  | 'pause'
  | 'block'
  | 'partition'
  | 'busy'
  | 'evict'

const FAULTS: readonly Trouble[] = ['crash', 'pause', 'block', 'partition']
const KEEP_MS = 15_000
const CLIENTS = 10
const ROOMS = ['busy', 'slow', 'a', 'b', 'c']
/** A connection that has lost more packets than this cannot recover after a room change. */
const TRAIL_LENGTH = 16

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

/** The faults and each client have their own numbers, so that two versions of the code meet the same events. */
class Dice extends Scheduler {
  chance(probability: number): boolean {
    return this.random() < probability
  }
}

/** The server's end of a client's connection, with the members of an Engine.IO socket that Socket.IO uses. */
class Connection extends EventEmitter {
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

class ChatServer extends Host {
  readonly connections = new Set<Connection>()
  readonly #world: World
  readonly #engine = Object.assign(new EventEmitter(), { close: () => this.#closeEngine() })
  io!: Server
  isListening = false
  isClosing = false

  /** Without `hasClients` it is a script that only emits. */
  constructor(world: World, side: number, hasClients = true) {
    super(world, side)
    this.#world = world
    this.later(0, () => {
      const recoveryBytesMax = world.troubles.includes('evict') ? 15_000 : undefined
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
class Client {
  readonly #world: World
  readonly #dice: Dice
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

  constructor(world: World, name: string, dice: Dice) {
    this.#world = world
    this.#dice = dice
    this.name = name
    world.outside(this.#dice.upTo(500), () => this.#dial())
    this.#planStep()
  }

  /** The manual lists this limit: beside a silent server, changes on a connection that is never read can be lost. */
  get mayChange(): boolean {
    return this.isConnected || this.connection?.isBroken === false || !this.#world.isFaulty
  }

  /** The application's `connection` handler gives each new session a room, and changes some recovered ones. */
  greet(socket: Socket, session: Session): void {
    if (!socket.recovered && (socket.handshake.auth.offset === undefined || this.#dice.chance(0.5)))
      socket.emit('welcome')
    if (!socket.recovered || (this.#dice.chance(this.#world.isQuiet ? 0.8 : 0.1) && this.mayChange))
      this.changeRooms(socket, session)
  }

  read(text: string, connection: Connection): void {
    if (text[0] === '0') this.#confirm(JSON.parse(text.slice(1)).pid, connection)
    else if (text[0] === '2' && this.isConnected) this.#handle(text)
    else if (text[0] === '2') this.#replay.push(text)
  }

  /** Gives a connection up, and reconnects. */
  lose(connection: Connection): void {
    const world = this.#world
    if (connection !== this.connection) return
    world.log?.(`${this.name} loses ${connection.server.name}`)
    connection.isBroken = true
    this.connection = undefined
    this.isConnected = false
    this.#replay = []
    world.outside(this.#dice.upTo(this.#dice.choose([5, 100, 100, 1_500, 3_000])), () => this.#dial())
  }

  /** A reconnect fails while an earlier attempt is in a middleware of the same server. */
  recordMiddleware(connection: Connection): void {
    const { server, openedAt } = connection
    if (this.#attempts.some((other) => other.server === server && other.middlewareEndsAt > openedAt))
      this.mayFail = true
    this.#attempts = [...this.#attempts.slice(-4), connection]
  }

  changeRooms(socket: Socket, session: Session): void {
    const world = this.#world
    const [rooms, room] = [new Set(session.rooms), this.#dice.choose(ROOMS)]
    if ((this.connection?.lostPackets ?? 0) > TRAIL_LENGTH) this.mayFail = true
    if (this.#dice.chance(0.1)) {
      ;(socket as unknown as { leaveAll(): void }).leaveAll()
      for (const one of ROOMS) rooms.delete(one)
    }
    if (rooms.delete(room)) socket.leave(room)
    else socket.join(room) ?? rooms.add(room)
    socket.data = { changes: session.roomChanges.push({ at: world.time, rooms }) }
    world.log?.(`${session.name} has rooms ${[...rooms]}`)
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

  #dial(): false {
    const world = this.#world
    const server = this.#dice.choose(world.servers.filter(({ isListening }) => isListening))
    if (server === undefined) return world.outside(100, () => this.#dial()) && false
    const connection = new Connection(this, server)
    this.connection = connection
    world.log?.(`${this.name} dials ${server.name} with offset ${this.#offset}`)
    server.accept(connection, { pid: this.#pid, offset: this.#offset })
    if (world.isCalm || !this.#dice.chance(0.15)) return false
    // It never reads the replay, or gives up even before the server has sent it.
    connection.isBroken = true
    world.outside(this.#dice.upTo(this.#dice.choose([10, 200, 1_500])), () => this.#drop(connection))
    return false
  }

  /** The server notices immediately, or only at its ping timeout. */
  #drop(connection: Connection): false {
    const ms = this.#dice.chance(0.3) ? this.#dice.between(500, 10_000) : 1
    if (connection === this.connection) connection.server.later(ms, () => connection.destroy())
    this.lose(connection)
    return false
  }

  #planStep(): void {
    const world = this.#world
    world.outside(this.#dice.upTo(this.#dice.choose([30, 500, 2_000, world.restMs])), () => {
      if (world.isCalm) return false
      if (this.connection !== undefined) this.#step(this.connection)
      this.#planStep()
      return false
    })
  }

  #step(connection: Connection): void {
    const world = this.#world
    const roll = this.#dice.random()
    if (roll < 0.45) {
      const kicks = roll < 0.02
      connection.server.later(0, () => {
        const { socket } = connection
        if (connection !== this.connection || !socket?.connected || !this.mayChange) return
        const session = world.sessionOf(pidOf(socket), this)
        if (!kicks) return this.changeRooms(socket, session)
        world.log?.(`${session.name} is ended`)
        session.isEnded = true
        socket.disconnect()
        this.#drop(connection)
      })
    } else if (roll < 0.65 && this.isConnected) {
      connection.isBroken = true
      world.outside(this.#dice.upTo(2_500), () => this.#drop(connection))
    } else if (this.isConnected || roll > 0.95) this.#drop(connection)
  }
}

const pidOf = (socket: Socket): string => (socket as unknown as { pid: string }).pid

/** One history. */
export class World extends Network {
  readonly troubles: readonly Trouble[]
  readonly servers: ChatServer[] = []
  readonly packets: Packet[] = []
  readonly payload = { id: 0 }
  readonly verdict: Verdict = { wrong: [], recovered: 0, failed: [], waitsMs: [], offsetEvents: 0 }
  readonly middlewareMs = this.choose([0, 0, 100])
  /** The longest time between two steps of a client. */
  readonly restMs = this.choose([2_000, 6_000, 30_000])
  /** Whether the faults and the moves of clients are over. */
  isCalm = false
  readonly sessions = new Map<string, Session>()
  readonly #dice: Dice
  readonly #clients: Client[] = []

  constructor(seed: number, troubles: readonly Trouble[]) {
    super(seed)
    this.troubles = troubles
    this.#dice = new Dice(this.pick(2 ** 31))
    this.repairRate = this.choose([0, 0.02, 0.2])
    if (troubles.includes('busy')) this.busyRate = 0.1
  }

  get isQuiet(): boolean {
    return this.troubles.includes('quiet')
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
    // A fault strikes before the announcement of this restore has arrived.
    if (this.isQuiet && socket.recovered && !connection.isBroken && this.chance(0.2)) this.#inject(server)
  }

  async play(ms: number): Promise<Verdict> {
    const [{ random }, { next }] = [Math, EventLoopPacer.prototype]
    Math.random = this.random
    EventLoopPacer.prototype.next = () => new Promise((resolve) => this.at(0.1, resolve))
    try {
      await this.#play(ms)
    } finally {
      Math.random = random
      EventLoopPacer.prototype.next = next
    }
    for (const { session } of this.#clients) if (session !== undefined) session.isLast = true
    for (const session of this.sessions.values())
      this.verdict.wrong.push(...checkPackets(session, this.packets))
    return this.verdict
  }

  async #play(ms: number): Promise<void> {
    for (let count = 2 + this.#dice.pick(3); count > 0; count--) this.#start()
    await this.run(500)
    for (let n = 0; n < CLIENTS; n++)
      this.#clients.push(new Client(this, `c${n}`, new Dice(this.#dice.pick(2 ** 31))))
    const busyMs = this.isQuiet ? 20_000 : this.#dice.choose([200, 1_000, 10_000])
    this.#repeat(busyMs, () => this.#emit('busy', this.#dice.chance(0.02) ? 40 : 1))
    this.#repeat(5 * busyMs, () => this.#emit(this.#dice.choose([EVERYONE, 'slow', ...ROOMS]), 1))
    this.#repeat(this.isQuiet ? 3_000 : 6_000, () => this.#inject(this.#dice.choose(this.#open())))
    if (this.troubles.includes('deploy'))
      this.#repeat(this.#dice.choose([1_500, 5_000]), () => this.#deploy())
    if (this.troubles.includes('script')) this.#repeat(8_000, () => this.#runScript())
    await this.run(ms)
    this.isCalm = true
    this.busyRate = 0
    await this.run(30_000)
    for (const { name, isConnected } of this.#clients)
      if (!isConnected) this.verdict.wrong.push(`stuck: ${name}`)
    // Socket.IO holds a real timer for each connection without a socket.
    for (const server of this.servers) for (const connection of server.connections) connection.emit('close')
  }

  #repeat(maxMs: number, act: () => unknown): void {
    this.outside(this.#dice.upTo(maxMs), () => {
      if (this.isCalm) return false
      act()
      this.#repeat(maxMs, act)
      return false
    })
  }

  #open(): ChatServer[] {
    return this.servers.filter((server) => !server.isClosing && !server.isStopped)
  }

  #start(side = this.#dice.choose(this.#open())?.side ?? 0): void {
    const server = new ChatServer(this, side)
    this.servers.push(server)
    server.later(0, () =>
      this.log?.(`${server.name} starts on side ${side} as ${server.io.sockets.adapter['uid' as never]}`),
    )
  }

  #emit(room: string, count: number): void {
    const server = this.#dice.choose(this.#open())
    for (let n = 0; n < count; n++) server?.later(0, () => server.emit(room))
  }

  #runScript(): void {
    const script = new ChatServer(this, 0, false)
    const room = this.#dice.choose([EVERYONE, ...ROOMS])
    script.later(this.#dice.upTo(100), () => script.emit(room))
    script.later(this.#dice.between(100, 500), () => script.shutDown())
  }

  /** Starts or closes a server. Closes can overlap, but one server that has run for a second stays. */
  #deploy(): void {
    const open = this.#open()
    const server = this.#dice.chance(0.7) ? open[0] : this.#dice.choose(open)
    const hasSuccessor = open.some((other) => other !== server && other.startedAt < this.time - 1_000)
    if (open.length >= 2 + this.#dice.pick(4) && hasSuccessor) {
      this.log?.(`${server?.name} closes`)
      server?.shutDown()
    } else if (open.length < 5) this.#start()
  }

  /** Starts a fault, unless one lasts. */
  #inject(server: ChatServer | undefined): void {
    if (this.faults > 0 || this.isCalm) return
    const fault = this.#dice.choose(this.troubles.filter((trouble) => FAULTS.includes(trouble)))
    const ms = fault === 'crash' ? 1_000 : this.#dice.upTo(this.#dice.choose([1_500, 5_000, 12_000]))
    if (fault === undefined || server?.state !== 'running' || server.isClosing) return
    this.log?.(`${fault} of ${server.name} for ${ms.toFixed(0)}`)
    this.faults++
    this.outside(ms + 1_000, () => this.faults--)
    if (fault === 'crash') {
      server.crash()
      this.outside(this.#dice.upTo(1_000), () => this.#start())
    } else if (fault === 'partition') {
      this.#move([server, ...(this.#dice.chance(0.3) ? [this.#dice.choose(this.#open())] : [])], 1)
      this.outside(ms, () => this.#move(this.hosts, 0))
    } else server.suspend(fault === 'pause' ? 'paused' : 'blocked', ms)
  }

  #move(hosts: readonly Host[], side: number): void {
    const moved = hosts.filter((host) => host.side !== side)
    this.log?.(`${moved.map(({ name }) => name)} move to side ${side}`)
    for (const host of moved) host.side = side
    for (const host of moved) this.detect(host)
  }
}
