// The cluster under the Socket.IO model: membership, broadcasts and requests in virtual time, with the guarantees of
// docs/reference/guarantees.md and no more. Import this file before the library.
import { EventEmitter } from 'node:events'
import type { Task } from '../support/scheduler.ts'
import { Loop } from '../support/virtual-time.ts'

const { HearsayError } = await import('../../ts/common/errors.ts')
const { ALL_RESPONSIVE } = await import('../../ts/common/responsiveness.ts')
const { values } = await import('../../ts/integrations/common/values.ts')
const { internalsOf } = await import('../../ts/internals.ts')

type Liveness = 'alive' | 'suspect' | 'dead' | 'left'
type Handler = (payload: unknown, sender: { from: string }) => unknown
type ErrorCode = ConstructorParameters<typeof HearsayError>[0]

/** After how long a blocked event loop is reported to the other members. */
const REPORT_MS = 900

/** Learns what becomes of one broadcast. */
export interface Tracker {
  sent(to: Host): void
  handled(by: Host): void
  lost(to: Host): void
}

interface Broadcast {
  topic: string
  bytes: Uint8Array
  dueAt: number
  tracker: Tracker | undefined
  arrived(): void
}

export class Network extends Loop {
  readonly hosts: Host[] = []
  /** The host whose code is running. The library's timers belong to it, so they pause and crash with it. */
  current: Host | undefined
  /** Follows the broadcasts that are sent while it is set. */
  tracker: Tracker | undefined
  /** The probability that a broadcast waits for a repair, which delays its sender's later ones too. */
  repairRate = 0
  /** The probability that a request fails with `ERR_HEARSAY_BUSY`. */
  busyRate = 0
  /** The faults that last, or that ended within the last second. */
  faults = 0
  /** Set it to follow a history. */
  log: ((text: string) => void) | undefined

  override at(ms: number, act: () => unknown): Task {
    return this.current === undefined ? this.outside(ms, act) : this.current.later(ms, act)
  }

  /** Schedules an action that belongs to no host. */
  outside(ms: number, act: () => unknown): Task {
    return super.at(ms, () => {
      this.current = undefined
      return act()
    })
  }

  /** A task returns false if it has run no code of the library. */
  protected override settle(result?: unknown): Promise<void> | undefined {
    return result === false ? undefined : super.settle()
  }

  get isFaulty(): boolean {
    return this.faults > 0 || this.busyRate > 0
  }

  chance(probability: number): boolean {
    return this.random() < probability
  }

  latency(): number {
    return this.chance(0.03) ? this.between(5, 40) : this.between(0.1, 2)
  }

  /** Whether the broadcasts from one host to another wait for a repair, although the two can reach each other. */
  isHeld(_from: Host, _to: Host): boolean {
    return false
  }

  /** How much longer than the latency a request takes to arrive, or whether it fails with `ERR_HEARSAY_BUSY`. */
  fateOf(_from: Host, _to: Host, _topic: string): number | 'busy' {
    return this.chance(this.busyRate) ? 'busy' : 0
  }

  /** Call it when a host has started, stopped, paused, resumed or changed sides. */
  detect(changed: Host): void {
    for (const other of this.hosts) {
      other.watch(changed)
      changed.watch(other)
    }
  }
}

/** One process with a member. */
export class Host {
  readonly name: string
  readonly network: Network
  /** Hosts on different sides cannot reach each other. */
  side: number
  state: 'running' | 'blocked' | 'paused' | 'crashed' | 'left' = 'running'
  readonly startedAt: number
  readonly startedInFault: boolean
  /** When its application crashed, or closed during a fault. */
  closedInFaultAt: number | undefined
  #stoppedAt = 0
  readonly #deferred: (() => unknown)[] = []
  readonly #events = new EventEmitter()
  readonly #view = new Map<Host, Liveness>([[this, 'alive']])
  /** By peer: the next step of its failure detection. */
  readonly #detections = new Map<Host, { isReachable: boolean; task: Task }>()
  readonly #subscribers = new Map<string, Set<Handler>>()
  readonly #responders = new Map<string, Handler>()
  /** By receiver: the broadcasts on their way, in order. */
  readonly #outboxes = new Map<Host, Broadcast[]>()
  readonly #requests = new Set<{ to: Host; fail(code: ErrorCode): void }>()

  constructor(network: Network, side: number) {
    this.network = network
    this.side = side
    this.startedAt = network.time
    this.startedInFault = network.isFaulty
    this.name = `m${network.hosts.length}`
    for (const other of network.hosts) {
      if (other.isStopped) continue
      // The member list comes from a seed on the same side.
      const seed = network.hosts.find((host) => host.side === side && host.state === 'running')
      const liveness = seed === undefined || this.#reaches(other) ? 'alive' : seed.#view.get(other)
      if (liveness !== undefined) this.#view.set(other, liveness === 'suspect' ? 'alive' : liveness)
    }
    network.hosts.push(this)
    network.detect(this)
    const blockedMs = (name: string): number => {
      const peer = this.#hostOf(name)
      const ms = peer?.state === 'blocked' && this.#reaches(peer) ? network.time - peer.#stoppedAt : 0
      return ms > REPORT_MS ? ms : 0
    }
    internalsOf(this.cluster).responsiveness = {
      ...ALL_RESPONSIVE,
      unresponsiveMs: blockedMs,
      report: (name) =>
        blockedMs(name) > 0 ? { id: name, episode: 1, forMs: blockedMs(name), uses: () => true } : undefined,
    }
  }

  /** What the adapter uses of a `Cluster`. */
  readonly cluster = Object.defineProperty(
    {
      members: () =>
        [...this.#view.keys()].filter((peer) => this.#isLive(peer)).map((peer) => this.#member(peer)),
      member: (name: string) => {
        const peer = this.#hostOf(name)
        return peer && this.#member(peer)
      },
      on: (event: string, listener: () => void) => this.#events.on(event, listener),
      off: (event: string, listener: () => void) => this.#events.off(event, listener),
      namespace: (name: string) => ({
        name,
        broadcast: (topic: string, payload: unknown) => this.#broadcast(topic, payload),
        request: (to: string, topic: string, payload: unknown, options = {}) =>
          this.#request(this.#hostOf(to), topic, payload, options),
        subscribe: (topic: string, handler: Handler) => {
          const handlers = this.#subscribers.get(topic) ?? new Set()
          this.#subscribers.set(topic, handlers.add(handler))
          return () => handlers.delete(handler)
        },
        respond: (topic: string, handler: Handler) => {
          this.#responders.set(topic, handler)
          return () => this.#responders.delete(topic)
        },
      }),
    },
    'self',
    { get: () => this.#member(this) },
  )

  get isStopped(): boolean {
    return this.state === 'crashed' || this.state === 'left'
  }

  /** Runs an action on this host's event loop after `ms`, or when the loop resumes. */
  later(ms: number, act: () => unknown): Task {
    const attempt = (): unknown => {
      if (this.isStopped || task.act === undefined) return false
      if (this.state !== 'running') return this.#deferred.push(attempt) < 0
      this.network.current = this
      return act()
    }
    const task = this.network.outside(ms, attempt)
    return task
  }

  /** Stops the event loop for `ms`. A blocked process still answers heartbeats, and a paused one does not. */
  suspend(state: 'blocked' | 'paused', ms: number): void {
    const { network } = this
    this.state = state
    this.#stoppedAt = network.time
    network.detect(this)
    network.outside(ms, () => {
      if (this.isStopped) return
      this.state = 'running'
      for (const [index, attempt] of this.#deferred.splice(0).entries())
        network.outside(index * 1e-4, attempt)
      network.detect(this)
    })
  }

  /** Leaves the cluster once its broadcasts have arrived, or after a timeout. */
  leave(waitMs = 2_000): void {
    const isFlushed = [...this.#outboxes].every(([peer, { length }]) => length === 0 || !this.#isLive(peer))
    if (isFlushed || waitMs <= 0) this.stop('left')
    else this.later(50, () => this.leave(waitMs - 50))
  }

  stop(state: 'crashed' | 'left'): void {
    this.state = state
    if (this.network.faults > 0) this.closedInFaultAt ??= this.network.time
    // Other members repair the remaining broadcasts, if they have them.
    for (const [peer, outbox] of this.#outboxes) {
      if (this.network.chance(0.5)) continue
      const soon = this.#reaches(peer) ? this.network.time + 40 : Number.NEGATIVE_INFINITY
      const first = outbox.findIndex(({ dueAt }) => dueAt > soon)
      for (const { tracker } of first < 0 ? [] : outbox.splice(first)) tracker?.lost(peer)
    }
    this.network.detect(this)
  }

  /** Starts to detect what has become of a peer, unless that detection is in progress. */
  watch(peer: Host): void {
    const { network } = this
    if (peer === this || this.isStopped) return
    const isReachable = this.#reaches(peer)
    const pending = this.#detections.get(peer)
    const hasExited = peer.isStopped && peer.side === this.side
    if (pending?.isReachable === isReachable && !hasExited && this.state !== 'paused') return
    if (pending !== undefined) pending.task.act = undefined
    this.#detections.delete(peer)
    const known = this.#view.get(peer)
    if (this.state === 'paused' || (isReachable ? known === 'alive' : !this.#isLive(peer))) return
    const step = (ms: number, liveness: Liveness, next?: () => void): void => {
      const task = network.outside(ms, () => {
        this.#detections.delete(peer)
        this.#learn(peer, liveness)
        next?.()
        return false
      })
      this.#detections.set(peer, { isReachable, task })
    }
    if (isReachable) step(network.between(1, known === undefined ? 50 : 300), 'alive')
    else if (!hasExited) step(network.between(700, 1_500), 'suspect', () => step(4_000, 'dead'))
    else if (peer.state === 'left') step(network.between(1, 20), 'left')
    else step(network.between(1, 20), 'suspect', () => step(network.between(100, 400), 'dead'))
  }

  #learn(peer: Host, liveness: Liveness): void {
    const before = this.#view.get(peer)
    if (before === liveness) return
    this.#view.set(peer, liveness)
    this.network.log?.(`${this.name} sees ${peer.name} ${liveness}`)
    const back = { suspect: 'memberRefuted', dead: 'memberRevived' }[before as string] ?? 'memberJoined'
    const event = { alive: back, suspect: 'memberSuspected', dead: 'memberDied', left: 'memberLeft' }[
      liveness
    ]
    const member = this.#member(peer)
    // The member list changes first. The event and the failures of requests follow in any order.
    this.later(0.5, () => this.#events.emit(event, member) || undefined)
    if (this.#isLive(peer)) return
    for (const { to, fail } of this.#requests)
      if (to === peer) this.later(this.network.upTo(1), () => fail('ERR_HEARSAY_UNKNOWN_MEMBER'))
  }

  #member(peer: Host): { name: string; id: string; liveness: Liveness | undefined; tags: object } {
    return { name: peer.name, id: peer.name, liveness: this.#view.get(peer), tags: {} }
  }

  #hostOf(name: string): Host | undefined {
    const peer = this.network.hosts[Number(name.slice(1))]
    return peer && this.#view.has(peer) ? peer : undefined
  }

  #isLive(peer: Host): boolean {
    const liveness = this.#view.get(peer)
    return liveness === 'alive' || liveness === 'suspect'
  }

  #reaches(peer: Host): boolean {
    return peer.side === this.side && (peer.state === 'running' || peer.state === 'blocked')
  }

  #broadcast(topic: string, payload: unknown): { reached(options: { timeoutMs: number }): Promise<unknown> } {
    const { network } = this
    const { tracker } = network
    const bytes = values.encode(payload)
    const missing = new Set<Host>()
    for (const peer of network.hosts) {
      if (peer.isStopped || !peer.#subscribers.get(topic)?.size) continue
      const outbox = this.#outboxes.get(peer) ?? []
      this.#outboxes.set(peer, outbox)
      const isRepaired = peer !== this && network.chance(network.repairRate)
      const dueAt = network.time + (isRepaired ? network.between(50, 400) : network.latency())
      missing.add(peer)
      tracker?.sent(peer)
      const length = outbox.push({ topic, bytes, dueAt, tracker, arrived: () => missing.delete(peer) })
      if (length === 1) network.outside(dueAt - network.time, () => this.#transmit(peer, outbox))
    }
    return {
      reached: async ({ timeoutMs }) => {
        const end = network.time + timeoutMs
        const count = (): number => [...missing].filter((peer) => this.#isLive(peer)).length
        while (count() > 0 && network.time < end)
          await new Promise((resolve) => this.later(10, () => resolve(0)))
        return { members: 0, of: count() }
      },
    }
  }

  #transmit(peer: Host, outbox: Broadcast[]): false {
    const { network } = this
    const isConnected =
      this.#reaches(peer) &&
      this.state !== 'paused' &&
      (this.isStopped || peer.#isLive(this)) &&
      !network.isHeld(this, peer)
    for (let next = outbox[0]; next !== undefined; next = outbox[0]) {
      if (!peer.isStopped && (!isConnected || next.dueAt > network.time)) {
        const ms = isConnected ? next.dueAt - network.time + 1e-6 : network.between(50, 500)
        network.outside(ms, () => this.#transmit(peer, outbox))
        break
      }
      const { topic, bytes, tracker, arrived } = outbox.shift() as Broadcast
      arrived()
      peer.later(0, () => {
        tracker?.handled(peer)
        network.log?.(`${peer.name} receives ${topic} of ${this.name}: ${bytes}`)
        for (const handler of peer.#subscribers.get(topic) ?? [])
          handler(values.decode(bytes), { from: this.name })
      })
    }
    return false
  }

  #request(
    to: Host | undefined,
    topic: string,
    payload: unknown,
    { timeoutMs = 5_000 }: { timeoutMs?: number },
  ): Promise<unknown> {
    const { network } = this
    return new Promise((resolve, reject) => {
      const finish = (settle: () => void): void => {
        timeout.act = undefined
        this.#requests.delete(request)
        settle()
      }
      const fail = (code: ErrorCode): void => finish(() => reject(new HearsayError(code, topic)))
      const timeout = this.later(timeoutMs, () => fail('ERR_HEARSAY_TIMEOUT'))
      const request = { to: to as Host, fail }
      if (to === undefined || !this.#isLive(to)) return fail('ERR_HEARSAY_UNKNOWN_MEMBER')
      const fate = network.fateOf(this, to, topic)
      if (fate === 'busy') return fail('ERR_HEARSAY_BUSY')
      this.#requests.add(request)
      const carry = (from: Host, receiver: Host, act: () => unknown, ms = network.latency()): void =>
        void network.outside(ms, () => {
          if (from.side === receiver.side) receiver.later(0, act)
          else if (this.#requests.has(request)) carry(from, receiver, act, 300)
          return false
        })
      const bytes = values.encode(payload)
      const respond = async (): Promise<void> => {
        const responder = to.#responders.get(topic)
        try {
          const answer = values.encode(await responder?.(values.decode(bytes), { from: this.name }))
          network.log?.(`${to.name} answers ${topic} of ${this.name}: ${bytes} with ${answer}`)
          carry(to, this, () =>
            responder ? finish(() => resolve(values.decode(answer))) : fail('ERR_HEARSAY_NO_ANSWER'),
          )
        } catch {
          carry(to, this, () => fail('ERR_HEARSAY_RESPONDER'))
        }
      }
      carry(this, to, respond, network.latency() + fate)
    })
  }
}
