import { EventEmitter } from 'node:events'
import { Clock } from '../../ts/common/clock.ts'
import { HearsayError, type HearsayErrorCode } from '../../ts/common/errors.ts'
import type { Timer } from '../../ts/common/timers.ts'
import type { Namespace } from '../../ts/namespace.ts'
import { ClusterPresence } from '../../ts/presence/presence.ts'
import type { PresenceCluster } from '../../ts/presence/types.ts'
import { World } from './cache-model.ts'

export const GRACE_MS = 2_000
/** Broadcasts to members that are cut off for longer are lost. */
const RETENTION_MS = 4_000
/** Messages are full with two people. */
const PART_BYTES = 60

type Handler = (payload: unknown, sender: { from: string }) => unknown
interface Seen {
  name: string
  id: string
  liveness: 'alive' | 'dead' | 'left'
}

/** Servers with presence in virtual time. They notice each other's end late, and each at another moment. */
export class Servers {
  readonly world: World
  readonly all: Server[] = []
  /** Whether messages take up to a second. */
  isSlow = false
  /** Whether one broadcast in a hundred is lost. */
  isLossy = true

  constructor(seed: number) {
    this.world = new World(seed)
  }

  get running(): Server[] {
    return this.all.filter(({ isRunning }) => isRunning)
  }

  /** Starts a server, also one in the place of an ended one of the same name. */
  start(name: string, side = 0): Server {
    const server = new Server(this, name, side)
    for (const other of this.running) if (other.side === side) server.sees(other)
    this.all.push(server)
    for (const other of this.running) {
      if (other !== server && other.side === side) {
        this.world.at(this.world.between(0, 80), () => other.now(() => other.sees(server)))
      }
    }
    server.open()
    return server
  }

  /** Cuts the network: servers reach only those of their own side. */
  cut(side: (server: Server) => number): void {
    for (const server of this.running) server.side = side(server)
    for (const server of this.running) {
      for (const other of this.running) {
        if (other.side === server.side) continue
        this.world.at(this.world.between(1_000, 2_000), () => {
          if (other.side !== server.side) server.now(() => server.loses(other, 'dead'))
        })
      }
    }
  }

  heal(): void {
    for (const server of this.running) server.side = 0
    for (const server of this.running) {
      for (const other of this.running) {
        if (other === server) continue
        this.world.at(this.world.between(100, 900), () => server.now(() => server.sees(other)))
      }
    }
  }
}

/** One run of a server. */
export class Server {
  readonly name: string
  readonly id: string
  readonly events = new EventEmitter()
  readonly view = new Map<string, Seen>()
  readonly clock: Clock
  side: number
  isRunning = true
  /** When it has sent broadcasts. */
  readonly saidAt = new Set<number>()
  presence!: ClusterPresence<string>
  readonly #servers: Servers
  /** The wall clocks of servers differ by up to a minute. */
  readonly #skew: number
  #still: (() => void)[] | undefined
  #respond: Handler | undefined
  #hear: Handler | undefined
  /** Broadcasts that have not arrived yet. */
  readonly #sent = new Map<Server, { bytes: Uint8Array; at: number }[]>()

  constructor(servers: Servers, name: string, side: number) {
    this.#servers = servers
    this.name = name
    this.id = `${name}#${servers.all.length}`
    this.side = side
    this.#skew = servers.world.pick(60)
    this.clock = new ServerClock(this, servers.world)
    this.view.set(name, { name, id: this.id, liveness: 'alive' })
  }

  open(): void {
    const { world } = this.#servers
    const cluster = {
      self: this.view.get(this.name),
      members: () => [...this.view.values()].filter(({ liveness }) => liveness === 'alive'),
      member: (name: string) => this.view.get(name),
      ready: () => this.clock.pause(world.between(1, 100)),
      on: (event: string, act: () => void) => this.events.on(event, act),
    }
    const space = {
      respond: (_: string, handler: Handler) => {
        this.#respond = handler
      },
      subscribe: (_: string, handler: Handler) => {
        this.#hear = handler
      },
      broadcast: (_: string, bytes: Uint8Array) => this.#broadcast(bytes),
      request: (name: string, _: string, bytes: Uint8Array, { timeoutMs }: { timeoutMs: number }) =>
        this.#request(name, bytes, timeoutMs),
    }
    this.presence = new ClusterPresence<string>(
      cluster as unknown as PresenceCluster,
      space as unknown as Namespace,
      this.clock,
      GRACE_MS,
      () => 1_000 + Math.floor(world.time / 1_000) + this.#skew,
      // Lists of a few people already come in parts.
      PART_BYTES,
    )
  }

  /** Does something at this server at once, or when it goes on. */
  now(act: () => void): void {
    if (!this.isRunning) return
    if (this.#still === undefined) act()
    else this.#still.push(act)
  }

  sees(other: Server): void {
    const known = this.view.get(other.name)
    if (!other.isRunning || (known?.id === other.id && known.liveness === 'alive')) return
    // A late message about an earlier run.
    if (known !== undefined && Number(known.id.split('#')[1]) > Number(other.id.split('#')[1])) return
    const event = known?.id === other.id ? 'memberRevived' : 'memberJoined'
    this.view.set(other.name, { name: other.name, id: other.id, liveness: 'alive' })
    this.events.emit(event, { name: other.name, id: other.id })
  }

  loses(other: Server, liveness: 'dead' | 'left'): void {
    const known = this.view.get(other.name)
    if (known?.id !== other.id || known.liveness !== 'alive') return
    this.view.set(other.name, { ...known, liveness })
    this.events.emit(liveness === 'dead' ? 'memberDied' : 'memberLeft', { name: other.name, id: other.id })
  }

  /** Ends this run; the others notice it late, or never if it is replaced before. */
  end(liveness: 'dead' | 'left'): void {
    this.isRunning = false
    const { world } = this.#servers
    const latest = liveness === 'dead' ? 500 : 20
    for (const other of this.#servers.running)
      world.at(world.between(0, latest), () => other.now(() => other.loses(this, liveness)))
  }

  /** Its event loop stands still for so long, and then does everything that has come. */
  pause(ms: number): void {
    if (this.#still !== undefined) return
    this.#still = []
    this.#servers.world.at(ms, () => {
      const waiting = this.#still ?? []
      this.#still = undefined
      for (const act of waiting) this.now(act)
    })
  }

  #delay(): number {
    const { world, isSlow } = this.#servers
    if (isSlow) return world.between(5, 1_000)
    return world.pick(10) === 0 ? world.between(5, 400) : world.between(0.1, 4)
  }

  #broadcast(bytes: Uint8Array): void {
    const { world } = this.#servers
    if (!this.isRunning) throw new HearsayError('ERR_HEARSAY_STOPPED', 'ended')
    this.saidAt.add(world.time)
    if (world.pick(40) === 0) throw new HearsayError('ERR_HEARSAY_STORE_FULL', 'full')
    for (const other of this.#servers.running) {
      if (other === this) continue
      const sent = { bytes, at: world.time }
      const waiting = this.#sent.get(other)
      if (waiting !== undefined) waiting.push(sent)
      else {
        this.#sent.set(other, [sent])
        world.at(this.#delay(), () => this.#deliver(other))
      }
    }
  }

  /** Broadcasts of one run arrive in their order. They outlive it, because others keep them. */
  #deliver(other: Server): void {
    const { world } = this.#servers
    if (this.isRunning && other.side !== this.side) {
      world.at(100, () => this.#deliver(other))
      return
    }
    const sent = this.#sent.get(other) ?? []
    this.#sent.delete(other)
    // Some are lost, as those that a slow subscriber does not take in time.
    const isLost = (): boolean => this.#servers.isLossy && world.pick(100) === 0
    const kept = sent.filter(({ at }) => world.time - at <= RETENTION_MS && !isLost())
    for (const { bytes } of kept) other.now(() => other.#hear?.(bytes, { from: this.name }))
    const dropped = sent.length - kept.length
    if (dropped > 0) other.now(() => other.events.emit('lagged', { source: 'broadcasts', dropped }))
  }

  #request(name: string, bytes: Uint8Array, timeoutMs: number): Promise<Uint8Array> {
    const { world } = this.#servers
    return new Promise((resolve, reject) => {
      let isOpen = true
      const end = (act: () => void): void => {
        if (!isOpen) return
        isOpen = false
        this.now(act)
      }
      const fail = (code: HearsayErrorCode): void => end(() => reject(new HearsayError(code, name)))
      const seen = this.view.get(name)
      const other = this.#servers.all.find(({ id }) => id === seen?.id)
      if (other === undefined || seen?.liveness !== 'alive') {
        fail('ERR_HEARSAY_UNKNOWN_MEMBER')
        return
      }
      const carry = (to: Server, act: () => void): void => {
        world.at(this.#delay(), () => {
          if (!isOpen) return
          if (other.side === this.side) to.now(act)
          else carry(to, act)
        })
      }
      carry(other, () => {
        if (other.#respond === undefined) {
          carry(this, () => fail('ERR_HEARSAY_NO_ANSWER'))
          return
        }
        const answer = other.#respond(bytes, { from: this.name })
        carry(this, () => end(() => resolve(answer as Uint8Array)))
      })
      const until = world.time + Math.min(timeoutMs, 3_000)
      const watch = (): void => {
        const now = this.view.get(name)
        if (now?.id !== other.id || now.liveness !== 'alive') fail('ERR_HEARSAY_UNKNOWN_MEMBER')
        else if (world.time >= until) fail('ERR_HEARSAY_TIMEOUT')
        else if (isOpen && this.isRunning) world.at(100, watch)
      }
      watch()
    })
  }
}

class ServerClock extends Clock {
  readonly #server: Server
  readonly #world: World

  constructor(server: Server, world: World) {
    super()
    this.#server = server
    this.#world = world
  }

  override now(): number {
    return this.#world.time
  }

  /** What is left at the end of a test never ends. */
  override hold(): () => void {
    return () => {}
  }
  override after(ms: number, act: () => void): Timer {
    let wanted = true
    this.#world.at(ms, () => this.#server.now(() => wanted && act()))
    const timer: Timer = {
      cancel: () => {
        wanted = false
      },
      unref: () => timer,
    }
    return timer
  }
}
