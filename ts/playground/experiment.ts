import { BoundedMap } from '../common/bounded.ts'
import { attempt } from '../common/errors.ts'
import type { Member } from '../common/member.ts'
import { monotonicEpochMs } from '../common/timers.ts'
import type { StyleComparison } from './comparison.ts'
import { DetectionTracker } from './detection.ts'
import { Fleet, type Node, rejection } from './fleet.ts'
import { HeartbeatTracker } from './heartbeats.ts'
import { Meter } from './meter.ts'
import {
  assignment,
  KEYS_MAX,
  type Liveness,
  type LogLine,
  type MemberAction,
  type MemberView,
  SAMPLE,
  type Settings,
} from './model.ts'
import { ReplicaTracker } from './replicas.ts'
import { optionsOf } from './settings.ts'
import { SpreadTracker } from './spread.ts'
import { WalkTracker } from './walks.ts'
import { Wiretap } from './wiretap.ts'

const LOG_LINES_MAX = 60
/** Maximum status changes that are remembered, so that each is logged for its first observer only. */
const REPORTED_MAX = 512

const STATUS_EVENTS = [
  ['memberSuspected', 'suspect', 'is suspect'],
  ['memberDied', 'dead', 'is dead'],
  ['memberLeft', 'left', 'has left'],
  ['memberRefuted', 'alive', 'has refuted the suspicion'],
  ['memberRevived', 'alive', 'is alive again'],
] as const

const now = (): number => Math.round(monotonicEpochMs())

/** One cluster with fixed options: what the user does to it, and what is measured. Calls must not overlap. */
export class Experiment {
  readonly comparison: StyleComparison
  readonly meter: Meter = new Meter()
  readonly detection: DetectionTracker
  readonly heartbeats: HeartbeatTracker
  readonly replicas: ReplicaTracker
  readonly walks: WalkTracker = new WalkTracker()
  readonly wiretap: Wiretap = new Wiretap()
  /** The newest line comes first. */
  readonly log: LogLine[] = []
  #fleet!: Fleet
  #settings: Settings
  #spread: SpreadTracker | undefined
  /** Whether no fault has affected the latest write, so that it can stand for its style. */
  #isComparable = false
  #excludesNextWrite = false
  readonly #writes = new Map<string, { writer: string; value: string | null }>()
  readonly #reported = new BoundedMap<string, true>(REPORTED_MAX)

  private constructor(settings: Settings, comparison: StyleComparison) {
    this.#settings = settings
    this.comparison = comparison
    this.detection = new DetectionTracker(settings.threshold)
    this.heartbeats = new HeartbeatTracker(settings.threshold)
    this.replicas = new ReplicaTracker(this.#writes)
  }

  /** Starts `count` members. Each write that reaches all of them is added to `comparison`. */
  static async start(count: number, settings: Settings, comparison: StyleComparison): Promise<Experiment> {
    const experiment = new Experiment(settings, comparison)
    experiment.#fleet = await Fleet.start(count, optionsOf(settings), (node) => experiment.#follow(node))
    experiment.#applyNetwork()
    experiment.#note('action', `Started ${count} ${count === 1 ? 'member' : 'members'}`)
    experiment.sample()
    return experiment
  }

  get fleet(): Fleet {
    return this.#fleet
  }

  get settings(): Settings {
    return this.#settings
  }

  /** The latest write or delete. */
  get spread(): SpreadTracker | undefined {
    return this.#spread
  }

  get members(): MemberView[] {
    const { nodes, running } = this.fleet
    return nodes.map((node) => ({
      name: node.name,
      condition: node.condition,
      side: node.side,
      liveness: this.detection.liveness(node),
      hasWrite: running.includes(node) && this.#spread?.isOn(node.cluster) === true,
    }))
  }

  /** Reads the members' counters, opinions and roots. */
  sample(): void {
    const at = now()
    this.meter.sample(this.fleet, at)
    this.detection.sample(this.fleet, at)
    this.replicas.sample(this.fleet, at)
  }

  /**
   * Drains the taps, and samples phi and the latest write. That write enters the comparison once all members
   * have it. Call it before each write or fault too.
   */
  poll(): void {
    const at = monotonicEpochMs()
    this.#dispatchPackets(at)
    this.heartbeats.sample(this.fleet, at)
    this.#spread?.sample(at)
    const unshared = this.#isComparable ? this.#spread?.unshared : undefined
    if (unshared !== undefined) this.comparison.record(unshared)
    this.walks.sampleRoots((name) => attempt(() => this.fleet.node(name).cluster.root()))
  }

  #dispatchPackets(at: number): void {
    const missedBefore = this.wiretap.missed
    for (const event of this.wiretap.poll(this.fleet, at, this.#settings.delayMs)) {
      this.#spread?.observe(event)
      this.walks.observe(event)
      this.heartbeats.observe(event)
      this.replicas.countPacket(event)
    }
    if (this.wiretap.missed > missedBefore) this.#isComparable = false
  }

  /** Writes a key on a member, or deletes it if `value` is null. */
  write(writer: string, key: string, value: string | null): void {
    const { fleet } = this
    const node = fleet.runningNode(writer)
    const { state } = node.cluster
    if (key.startsWith(SAMPLE.prefix)) throw rejection(`keys that begin with ${SAMPLE.prefix} are reserved`)
    if (value === null && !state.has(key)) throw rejection(`${writer} has no value for this key`)
    if (!this.#writes.has(key) && this.#writes.size >= KEYS_MAX)
      throw rejection(`the playground tracks at most ${KEYS_MAX} keys: overwrite one, or reset`)
    const at = monotonicEpochMs()
    if (value === null) state.delete(key)
    else state.set(key, value)
    this.#writes.set(key, { writer, value })
    this.#spread = new SpreadTracker({ key, value, writer: node, at }, fleet.running, this.#settings)
    this.comparison.begin(this.#spread.view)
    this.#isComparable =
      !this.#excludesNextWrite && !fleet.isSplit && fleet.running.length === fleet.connected.length
    this.#excludesNextWrite = false
    this.walks.awaitNext()
    this.#note(
      'action',
      value === null ? `${writer} deleted ${key}` : `${writer} wrote ${assignment(key, value)}`,
    )
  }

  /** Keeps the next write out of the comparison, because other gossip will share its datagrams. */
  excludeNextWrite(): void {
    this.#excludesNextWrite = true
  }

  /** Writes the sample keys. */
  fill(): void {
    const [node] = this.fleet.connected
    if (node === undefined) throw rejection('no member is running and connected')
    for (let n = 0; n < SAMPLE.keys; n++)
      node.cluster.state.set(`${SAMPLE.prefix}${n}`, `sample value ${n} `.padEnd(100, '.'))
    this.#disturb(`${node.name} wrote ${SAMPLE.keys.toLocaleString('en')} sample keys`)
  }

  async change(action: Exclude<MemberAction, 'select'>, name: string): Promise<void> {
    const { fleet } = this
    const node = action === 'restart' ? fleet.node(name) : fleet.runningNode(name)
    switch (action) {
      case 'silence':
        if (node.condition === 'silenced') throw rejection(`${name} is already silenced`)
        fleet.setSilenced(node, true)
        this.detection.mark(name, { at: now(), kind: 'silenced' })
        this.heartbeats.beginRise(fleet, name, this.#settings.jitterMs)
        return this.#disturb(`Silenced ${name}: it runs, but all its packets are dropped`)
      case 'resume':
        if (node.condition !== 'silenced') throw rejection(`${name} is not silenced`)
        fleet.setSilenced(node, false)
        return this.#disturb(`Reconnected ${name}`)
      case 'kill':
        this.detection.mark(name, { at: now(), kind: 'killed' })
        this.#disturb(`Killed ${name}`)
        return await fleet.kill(node)
      case 'leave':
        this.#disturb(`${name} is leaving`)
        return await fleet.leave(node)
      case 'restart':
        this.#disturb(`Restarted ${name} with an empty replica`)
        return await fleet.restart(node)
    }
  }

  async add(): Promise<void> {
    const { name } = await this.fleet.add()
    this.#disturb(`Added ${name}`)
  }

  split(): void {
    this.fleet.split()
    this.replicas.forgetRepair()
    this.walks.forget()
    for (const { name } of this.fleet.connected) this.detection.mark(name, { at: now(), kind: 'split' })
    this.#disturb('Split the network in two')
  }

  heal(): void {
    if (!this.fleet.isSplit) throw rejection('the cluster is not split')
    this.replicas.beginRepair(this.fleet, now())
    this.fleet.heal()
    this.#disturb('Healed the network')
  }

  /** Applies settings that differ only in the network. */
  setNetwork(settings: Settings): void {
    const { delayMs, jitterMs, lossPercent } = settings
    this.#settings = settings
    this.#applyNetwork()
    this.#disturb(`The network has ${delayMs} ms of delay, ${jitterMs} ms of jitter and ${lossPercent}% loss`)
  }

  #applyNetwork(): void {
    this.fleet.setNetwork(this.#settings)
    if (this.#settings.style === 'tree') this.fleet.warmUpTree()
  }

  /** Logs an action after which the running measurements no longer show an undisturbed cluster. */
  #disturb(text: string): void {
    this.#isComparable = false
    this.walks.awaitNext()
    this.meter.disturb()
    this.#note('action', text)
  }

  #note(kind: LogLine['kind'], text: string): void {
    if (this.log.unshift({ at: now(), kind, text }) > LOG_LINES_MAX) this.log.pop()
  }

  /** Subscribes to a member's events and changes. Both finish when it stops. */
  #follow(node: Node): void {
    const { name, cluster } = node
    this.wiretap.attach(cluster)
    for (const [event, status, text] of STATUS_EVENTS)
      cluster.on(event, (member) => this.#report(node, member, status, text))
    cluster.on('error', (error) => this.#note('dead', `${name}: ${error.message}`))
    const watch = async (): Promise<void> => {
      for await (const change of cluster.state.watch())
        this.replicas.observe(cluster, change, change.origin !== name)
    }
    watch().catch((error: Error) => this.#note('dead', `${name}: ${error.message}`))
  }

  #report(observer: Node, { name, id, incarnation }: Member, status: Liveness, text: string): void {
    const change = `${id} ${incarnation} ${status}`
    if (observer.condition !== 'running' || this.#reported.has(change)) return
    this.#reported.set(change, true)
    if (status === 'suspect') {
      const phi = attempt(() => observer.cluster.phi(name)) ?? null
      this.detection.addReported(name, phi, now())
      this.heartbeats.addReported(observer, name, phi, now())
    }
    if (status !== 'alive') this.detection.mark(name, { at: now(), kind: status })
    this.#note(status, `${name} ${text}, first seen by ${observer.name}`)
  }
}
