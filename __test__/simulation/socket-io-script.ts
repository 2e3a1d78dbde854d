// The steps of a scripted history of the Socket.IO application, for cases that random histories rarely draw.
import type { Socket } from 'socket.io'
import { Application, type ChatServer, Client, type Connection } from './socket-io-application.ts'
import type { Session } from './socket-io-checker.ts'
import type { Host } from './socket-io-network.ts'

/** Long enough for the messages of a step to arrive. */
const STEP_MS = 20
const CONNECT_TIMEOUT_MS = 20_000

/** A client that reconnects only when the script says so. */
export class User extends Client {
  greet(socket: Socket): void {
    if (!socket.recovered) socket.emit('welcome')
  }

  protected onLost(): void {}

  /** How many packets its current session has received. */
  get received(): number {
    return this.session?.received.length ?? 0
  }

  /** Gives its connection up, and the server does not notice. */
  abandon(): void {
    if (this.connection !== undefined) this.lose(this.connection)
  }

  disconnect(): void {
    const { connection } = this
    connection?.server.later(0, () => connection.destroy())
    this.abandon()
  }

  losePackets(): void {
    ;(this.connection as Connection).isBroken = true
  }
}

/** A network without random delays or faults. */
export class Script extends Application {
  middlewareMs = 0
  override isHeld: Application['isHeld'] = () => false
  override fateOf: Application['fateOf'] = () => 0

  override chance(): boolean {
    return false
  }

  override latency(): number {
    return 1
  }

  /** Holds the broadcasts of a host to some others, until {@link repair}. */
  hold(sender: Host, ...receivers: Host[]): void {
    this.isHeld = (from, to) => from === sender && receivers.includes(to)
  }

  async repair(): Promise<void> {
    this.isHeld = () => false
    await this.run(600)
  }

  partition(...hosts: Host[]): void {
    this.moveHosts(hosts, 1)
  }

  async heal(): Promise<void> {
    this.moveHosts(this.hosts, 0)
    await this.run(2_000)
  }

  /** Starts a server. By default, it has met the others and copied their history when this resolves. */
  async start(ms = 200): Promise<ChatServer> {
    const server = this.addServer(0)
    await this.run(ms)
    return server
  }

  /** Shuts a server down. By default, it has left when this resolves. */
  async close(server: ChatServer, ms = 150): Promise<void> {
    server.shutDown()
    await this.run(ms)
  }

  /** Emits to the whole namespace, unless a room is given. */
  async emit(server: ChatServer, { room = '', count = 1, ms = STEP_MS } = {}): Promise<void> {
    for (let n = 0; n < count; n++) server.later(0, () => server.emit(room))
    await this.run(ms)
  }

  async connect(server: ChatServer): Promise<User> {
    const user = new User(this, `c${this.clients.length}`)
    this.clients.push(user)
    await this.move(user, server)
    return user
  }

  /** Reconnects a client, and resolves with whether it has recovered. */
  async move(user: User, server: ChatServer): Promise<boolean> {
    const { session } = user
    user.disconnect()
    user.dial(server)
    await this.untilAnswered(user)
    return user.isConnected && user.session === session
  }

  /** Has a client give up an attempt to reconnect while the server is searching for its session. */
  async interrupt(user: User, server: ChatServer): Promise<void> {
    const connection = user.dial(server)
    user.abandon()
    server.later(1.5, () => connection.destroy())
    await this.run(5 * STEP_MS)
  }

  /** Runs until each of these clients is connected, or has lost its connection. */
  async untilAnswered(...users: User[]): Promise<void> {
    const deadline = this.time + CONNECT_TIMEOUT_MS
    do await this.run(STEP_MS)
    while (users.some((user) => user.connection && !user.isConnected) && this.time < deadline)
  }

  /** Has the application end a client's session. */
  async end(user: User): Promise<void> {
    const { server, socket } = user.connection as Connection
    ;(user.session as Session).isEnded = true
    server.later(0, () => socket?.disconnect())
    await this.run(STEP_MS)
    user.disconnect()
  }

  async join(user: User, room: string, ms = STEP_MS): Promise<void> {
    const { server, socket } = user.connection as Connection
    const session = user.session as Session
    server.later(0, () => {
      socket?.join(room)
      this.recordRooms(socket as Socket, session, new Set([...session.rooms, room]))
    })
    await this.run(ms)
  }
}
