import { EventEmitter } from 'node:events'
import { ClusterCache } from '../../ts/cache/cache.ts'
import type { CacheCluster, CacheOptions, Load } from '../../ts/cache/types.ts'
import { type CacheRequest, type Reply, readReply, readRequest, toBytes } from '../../ts/cache/wire.ts'
import { Clock } from '../../ts/common/clock.ts'
import { HearsayError, type HearsayErrorCode } from '../../ts/common/errors.ts'
import type { Fallbacks } from '../../ts/common/fallbacks.ts'
import type { Timer } from '../../ts/common/timers.ts'
import { internalsOf } from '../../ts/internals.ts'
import type { Namespace } from '../../ts/namespace.ts'
import { viewWithoutReports } from '../support/peer-view.ts'
import { Scheduler } from '../support/scheduler.ts'
import { ModelView } from './cache-reports.ts'
import { Regions } from './regions.ts'

/**
 * Members with a cache in virtual time. They lose sight of each other as real ones do: late, and each at
 * another moment.
 */
export class World extends Scheduler {
  readonly hosts: Host[] = []
  /** Adds the delay between regions. Set it before the first member starts. */
  regions = new Regions()

  /**
   * A task returns false if it had nothing to do. For the others a tick is enough, and it costs less than a
   * turn of the event loop.
   */
  protected override settle(result?: unknown): Promise<void> | undefined {
    return result === false ? undefined : new Promise((resolve) => process.nextTick(resolve))
  }

  /**
   * A member that starts apart from the others, as if it had found only its `mates`. After `ms` it and the
   * others see each other, each at another moment.
   */
  startApart(options: CacheOptions, load: Load<unknown>, ms: number, mates: readonly Host[] = []): Host {
    const host = new Host(this, `m${this.hosts.length}`)
    host.isApart = true
    this.hosts.push(host)
    for (const mate of mates) {
      host.view.set(mate.name, mate)
      this.at(this.between(0, 50) + host.delayTo(mate), () => mate.sees(host))
    }
    host.open(options, load)
    this.at(ms, () => {
      host.isApart = false
      for (const other of this.hosts) {
        if (other === host || other.isApart || !other.isRunning) continue
        this.at(this.between(0, 300) + host.delayTo(other), () => other.sees(host))
        this.at(this.between(0, 300) + host.delayTo(other), () => host.sees(other))
      }
    })
    return host
  }

  /** A member that joins. Others see it a little later, each at another moment. */
  join(options: CacheOptions, load: Load<unknown>): Host {
    const host = new Host(this, `m${this.hosts.length}`)
    const others = this.hosts.filter((other) => other.isRunning && other.side === 0 && !other.isApart)
    this.hosts.push(host)
    for (const other of others) {
      host.view.set(other.name, other)
      this.at(this.between(0, 50) + host.delayTo(other), () => other.sees(host))
    }
    host.open(options, load)
    return host
  }
}

type Respond = (payload: unknown, sender: { from: string }) => unknown

/** One member. */
export class Host {
  readonly name: string
  readonly world: World
  /** The members that it holds alive. */
  readonly view = new Map<string, Host>()
  /** The members that it has lost, as it saw them last. */
  readonly #lost = new Map<string, Host['member']>()
  readonly events = new EventEmitter()
  isRunning = true
  /** It has started alone, and has not met the others yet. */
  isApart = false
  /** What waits until it goes on, if it stands still. */
  #still: (() => unknown)[] | undefined
  /** How often it has stood still. */
  stops = 0
  /** Whether only its event loop stands still. Its process then still receives messages. */
  #isBlocked = false
  readonly blocks = new ModelView(this)
  /** Whether it reports its blocked event loop. Every fourth member does not, as if its reports were lost. */
  reportsBlocks: boolean
  /** Changes the requests that it receives, or its replies. */
  intercept:
    | ((request: CacheRequest, answer: (request: CacheRequest) => Promise<Reply>) => Promise<Reply>)
    | undefined
  /** The probability that a peer misses the withdrawal of a report, and keeps the report until it expires. */
  withdrawalLoss = 0.3
  /** Members of different sides do not reach each other. */
  side = 0
  cache!: ClusterCache
  fallbacks!: Fallbacks
  #respond: Respond | undefined
  #order = (): void => {}

  constructor(world: World, name: string) {
    this.world = world
    this.name = name
    this.reportsBlocks = world.hosts.length % 4 !== 3
    this.view.set(name, this)
    this.events.setMaxListeners(0)
  }

  open(options: CacheOptions, load: Load<unknown>): void {
    const cluster = {
      self: this.member,
      get size(): number {
        return 0
      },
      members: () => [...this.view.values()].map(({ member }) => member),
      member: (name: string) => this.view.get(name)?.member ?? this.#lost.get(name),
      ready: () => this.clock.pause(1),
      on: (event: string, act: () => void) => this.events.on(event, act),
      off: (event: string, act: () => void) => this.events.off(event, act),
    }
    Object.defineProperty(cluster, 'size', { get: () => this.view.size })
    internalsOf(cluster).roundTrips = this.world.regions.measuredBy(this.name, () => this.view.keys())
    internalsOf(cluster).responsiveness = this.reportsBlocks ? this.blocks.api : viewWithoutReports()
    this.fallbacks = internalsOf(cluster).fallbacks
    const space = {
      respond: (_topic: string, respond: Respond) => {
        this.#respond = (payload, sender) => {
          const answer = async (request: CacheRequest) => readReply(await respond(toBytes(request), sender))
          return this.intercept?.(readRequest(payload), answer).then(toBytes) ?? respond(payload, sender)
        }
        return () => {
          this.#respond = undefined
        }
      },
      subscribe: (_topic: string, order: () => void) => {
        this.#order = order
        return () => {
          this.#order = () => {}
        }
      },
      send: (name: string, _topic: string, _payload: Uint8Array, { timeoutMs }: { timeoutMs: number }) =>
        this.#send(name, timeoutMs),
      request: (name: string, _topic: string, bytes: Uint8Array, { timeoutMs }: { timeoutMs: number }) =>
        this.#request(name, bytes, timeoutMs),
    }
    const [given, spaces] = [cluster as unknown as CacheCluster, space as unknown as Namespace]
    this.cache = new ClusterCache('cache', given, spaces, this.clock, { ...options, load })
  }

  get member(): { name: string; id: string; liveness: string } {
    return { name: this.name, id: `run of ${this.name}`, liveness: 'alive' }
  }

  readonly clock = new (class extends Clock {
    readonly #host: Host
    constructor(host: Host) {
      super()
      this.#host = host
    }
    override now(): number {
      return this.#host.world.time
    }
    /** What is left at the end of a test never ends. */
    override hold(): () => void {
      return () => {}
    }
    override after(ms: number, act: () => void): Timer {
      let wanted = true
      this.#host.later(ms, () => wanted && act())
      const timer: Timer = {
        cancel: () => {
          wanted = false
        },
        unref: () => timer,
      }
      return timer
    }
  })(this)

  /** Does something here after so long, unless this member is gone by then. */
  later(ms: number, act: () => unknown): void {
    this.world.at(ms, () => this.now(act))
  }

  /** Does something here at once, or when this member goes on. */
  now(act: () => unknown): unknown {
    if (!this.isRunning) return false
    if (this.#still === undefined) return act()
    this.#still.push(act)
    return false
  }

  sees(other: Host): void {
    this.now(() => {
      if (this.view.has(other.name) || !other.isRunning) return
      this.view.set(other.name, other)
      this.events.emit('memberJoined', other.member)
    })
  }

  loses(other: Host, event: 'memberDied' | 'memberLeft'): void {
    this.now(() => {
      // This member stood still itself, and when it goes on, the other one does so too.
      if (event === 'memberDied' && this.#reaches(other) && other.#still === undefined) return
      this.#lose(other, event)
    })
  }

  #lose(other: Host, event: 'memberDied' | 'memberLeft'): void {
    if (!this.view.delete(other.name)) return
    this.#lost.set(other.name, { ...other.member, liveness: event === 'memberDied' ? 'dead' : 'left' })
    this.events.emit(event, other.member)
  }

  findsAgain(other: Host): void {
    this.now(() => {
      if (this.view.has(other.name) || !other.isRunning) return
      this.view.set(other.name, other)
      this.events.emit('memberRevived', other.member)
    })
  }

  crash(): void {
    this.isRunning = false
    for (const other of this.world.hosts)
      this.world.at(this.world.between(100, 400) + this.delayTo(other), () => other.loses(this, 'memberDied'))
  }

  async leave(): Promise<void> {
    await new Promise((resolve) => this.now(() => resolve(this.cache.handOver(2_000))))
    this.isRunning = false
    for (const other of this.world.hosts)
      this.world.at(this.world.between(0, 20) + this.delayTo(other), () => other.loses(this, 'memberLeft'))
  }

  /**
   * The event loop of this member stands still for so long, and its process goes on, so nobody takes it for
   * dead.
   */
  block(ms: number): void {
    if (this.#still !== undefined) return
    this.#still = []
    this.stops++
    this.#isBlocked = true
    if (this.reportsBlocks) this.#reportBlock(ms)
    this.world.at(ms, () => this.#goOn())
  }

  /** Does what the native thread does during a block of `ms`, and after it. */
  #reportBlock(ms: number): void {
    const { world, name } = this
    const pingMs = world.between(0, 900)
    let episode = 0
    for (let forMs = 900; pingMs + forMs < ms; forMs += 1_500) {
      world.at(pingMs + forMs, () => {
        episode = this.blocks.recordOwnBlock(forMs)
        const report = { id: this.member.id, episode, forMs, uses: () => true }
        this.#tellNativeThreads((other) => other.blocks.receive(name, report))
      })
    }
    this.now(() => this.blocks.api.ownEpisode())
    world.at(ms, () =>
      this.#tellNativeThreads((other) => {
        if (world.random() >= this.withdrawalLoss) other.blocks.withdraw(name, episode)
      }),
    )
  }

  /** Sends a datagram to each peer. A blocked peer handles it immediately, and a paused one when it resumes. */
  #tellNativeThreads(handle: (other: Host) => void): void {
    for (const other of this.world.hosts) {
      if (other === this || !this.isRunning || !this.#reaches(other)) continue
      if (!this.view.has(other.name) || !other.view.has(this.name)) continue
      this.world.at(this.#delay() + this.delayTo(other), () =>
        other.#isBlocked ? handle(other) : other.now(() => handle(other)),
      )
    }
  }

  /** Stands still for so long. After three seconds the others take it for dead. */
  pause(ms: number): void {
    // It would go on with the end of the first pause, and be taken for dead by that of the second.
    if (this.#still !== undefined) return
    this.#still = []
    this.stops++
    const { world } = this
    for (const other of world.hosts) {
      if (other === this || !other.view.has(this.name)) continue
      const noticed = world.between(3_000, 3_600)
      if (noticed > ms) continue
      const foundAt = world.time + ms + world.between(0, 300) + this.delayTo(other)
      world.at(noticed, () => other.now(() => other.#hearsOfDeath(this, foundAt)))
      world.at(foundAt - world.time, () => other.findsAgain(this))
    }
    world.at(ms, () => this.#goOn())
  }

  /**
   * If this member stood still itself, the news may be old. Then it learns a little later that the other one
   * is back.
   */
  #hearsOfDeath(other: Host, foundAt: number): void {
    const { world } = this
    if (world.time < foundAt) this.loses(other, 'memberDied')
    else {
      this.#lose(other, 'memberDied')
      world.at(world.between(0, 300), () => this.findsAgain(other))
    }
  }

  #goOn(): void {
    const waiting = this.#still ?? []
    this.#still = undefined
    this.#isBlocked = false
    // What had come meanwhile is done in one turn of the event loop, in any order.
    for (const act of waiting.sort(() => this.world.random() - 0.5)) this.later(0, act)
  }

  #reaches(other: Host): boolean {
    return other.isRunning && this.side === other.side
  }

  /** The time that a message to another member spends between their regions. */
  delayTo(other: Host): number {
    return this.world.regions.delayMs(this.name, other.name)
  }

  #delay(): number {
    const { world } = this
    return world.pick(20) === 0 ? world.between(5, 60) : world.between(0.1, 4)
  }

  /**
   * Resolves when the process of the other member has the message, even if its event loop is blocked, as
   * `cluster.send` does.
   */
  #send(name: string, timeoutMs: number): Promise<void> {
    const other = this.view.get(name)
    const until = this.world.time + timeoutMs
    return new Promise((resolve, reject) => {
      const fail = (code: HearsayErrorCode): void => reject(new HearsayError(code, name))
      const send = (): void => {
        if (other === undefined || this.view.get(name) !== other) fail('ERR_HEARSAY_UNKNOWN_MEMBER')
        else if (this.world.time >= until) fail('ERR_HEARSAY_TIMEOUT')
        else if (this.#reaches(other) && (other.#still === undefined || other.#isBlocked)) {
          const farMs = this.delayTo(other)
          other.later(this.#delay() + farMs, () => other.#order())
          this.later(2 * (this.#delay() + farMs), resolve)
        } else this.later(500, send)
      }
      send()
    })
  }

  /**
   * Asks until there is an answer, as `cluster.request` does: lost questions and answers are sent again, and
   * asked once.
   */
  #request(name: string, bytes: Uint8Array, timeoutMs: number): Promise<Uint8Array> {
    const { world } = this
    return new Promise((resolve, reject) => {
      const other = this.view.get(name)
      let isOpen = true
      const end = (act: () => void): void => {
        this.now(() => {
          if (!isOpen) return
          isOpen = false
          act()
        })
      }
      const fail = (code: HearsayErrorCode): void => end(() => reject(new HearsayError(code, name)))
      if (other === undefined) {
        fail('ERR_HEARSAY_UNKNOWN_MEMBER')
        return
      }
      const carry = (from: Host, to: Host, act: () => void): void => {
        world.at(this.#delay() + from.delayTo(to), () => {
          if (from.#reaches(to)) to.now(act)
          else if (isOpen) world.at(500, () => carry(from, to, act))
        })
      }
      carry(this, other, () => {
        const respond = other.#respond
        if (respond === undefined) {
          carry(other, this, () => fail('ERR_HEARSAY_NO_ANSWER'))
          return
        }
        Promise.resolve(respond(bytes, { from: this.name })).then(
          (reply) => carry(other, this, () => end(() => resolve(reply as Uint8Array))),
          (error) => carry(other, this, () => end(() => reject(error))),
        )
      })
      const until = world.time + timeoutMs
      const watch = (): false | undefined => {
        if (!isOpen) return false
        if (this.view.get(name) !== other) fail('ERR_HEARSAY_UNKNOWN_MEMBER')
        else if (world.time >= until) fail('ERR_HEARSAY_TIMEOUT')
        else this.later(Math.min(100, until - world.time), watch)
        return undefined
      }
      this.later(Math.min(100, timeoutMs), watch)
    })
  }
}
