// Draws random histories of deployments, faults and moving clients for the Socket.IO application.
import type { Socket } from 'socket.io'
import { Scheduler } from '../support/scheduler.ts'
import {
  Application,
  ChatServer,
  Client,
  type Connection,
  pidOf,
  ROOMS,
  type Verdict,
} from './socket-io-application.ts'
import { EVERYONE, type Session } from './socket-io-checker.ts'

/** With `quiet`, clients keep their offsets, so only the rules for sessions tell a stale copy from the latest. */
export type Trouble =
  'quiet' | 'deploy' | 'script' | 'crash' | 'pause' | 'block' | 'partition' | 'busy' | 'evict'

const FAULTS: readonly Trouble[] = ['crash', 'pause', 'block', 'partition']
const CLIENTS = 10
/** A connection that has lost more packets than this cannot recover after a room change. */
const TRAIL_LENGTH = 16

/** The faults and each client have their own numbers, so that two versions of the code meet the same events. */
class Dice extends Scheduler {
  chance(probability: number): boolean {
    return this.random() < probability
  }
}

/** Moves, loses packets and changes rooms at random. */
class RandomClient extends Client {
  readonly #world: World
  readonly #dice: Dice

  constructor(world: World, name: string, dice: Dice) {
    super(world, name)
    this.#world = world
    this.#dice = dice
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

  protected onLost(): void {
    this.#world.outside(this.#dice.upTo(this.#dice.choose([5, 100, 100, 1_500, 3_000])), () => this.#dial())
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
    world.recordRooms(socket, session, rooms)
  }

  #dial(): false {
    const world = this.#world
    const server = this.#dice.choose(world.servers.filter(({ isListening }) => isListening))
    if (server === undefined) return world.outside(100, () => this.#dial()) && false
    const connection = this.dial(server)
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

/** One random history. */
export class World extends Application {
  readonly troubles: readonly Trouble[]
  readonly middlewareMs = this.choose([0, 0, 100])
  /** The longest time between two steps of a client. */
  readonly restMs = this.choose([2_000, 6_000, 30_000])
  /** Whether the faults and the moves of clients are over. */
  isCalm = false
  readonly #dice: Dice

  constructor(seed: number, troubles: readonly Trouble[]) {
    super(seed)
    this.troubles = troubles
    this.#dice = new Dice(this.pick(2 ** 31))
    this.repairRate = this.choose([0, 0.02, 0.2])
    if (troubles.includes('evict')) this.recoveryBytesMax = 15_000
    if (troubles.includes('busy')) this.busyRate = 0.1
  }

  get isQuiet(): boolean {
    return this.troubles.includes('quiet')
  }

  protected override onAdmitted(socket: Socket, connection: Connection): void {
    // A fault strikes before the announcement of this restore has arrived.
    if (this.isQuiet && socket.recovered && !connection.isBroken && this.chance(0.2))
      this.#inject(connection.server)
  }

  play(ms: number): Promise<Verdict> {
    return this.judge(() => this.#play(ms))
  }

  async #play(ms: number): Promise<void> {
    for (let count = 2 + this.#dice.pick(3); count > 0; count--) this.#start()
    await this.run(500)
    for (let n = 0; n < CLIENTS; n++)
      this.clients.push(new RandomClient(this, `c${n}`, new Dice(this.#dice.pick(2 ** 31))))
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
    for (const { name, isConnected } of this.clients)
      if (!isConnected) this.verdict.wrong.push(`stuck: ${name}`)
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
    this.addServer(side)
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
      this.moveHosts([server, ...(this.#dice.chance(0.3) ? [this.#dice.choose(this.#open())] : [])], 1)
      this.outside(ms, () => this.moveHosts(this.hosts, 0))
    } else server.suspend(fault === 'pause' ? 'paused' : 'blocked', ms)
  }
}
