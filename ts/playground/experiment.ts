import { BoundedMap } from '../common/bounded.js'
import { attempt } from '../common/errors.js'
import type { Member } from '../common/member.js'
import { monotonicEpochMs } from '../common/timers.js'
import { DetectionTracker } from './detection.js'
import { Fleet, type Node, rejection } from './fleet.js'
import { Meter } from './meter.js'
import {
  KEYS_MAX,
  type Liveness,
  type LogLine,
  type MemberAction,
  type MemberView,
  type Mode,
  SAMPLE,
  type Settings,
  type Spread,
} from './model.js'
import { ReplicaTracker } from './replicas.js'
import { optionsOf } from './settings.js'
import { SpreadTracker } from './spread.js'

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
  readonly meter: Meter = new Meter()
  readonly detection: DetectionTracker
  readonly replicas: ReplicaTracker
  /** The newest line comes first. */
  readonly log: LogLine[] = []
  #fleet!: Fleet
  #settings: Settings
  #spread: SpreadTracker | undefined
  /** Whether no fault has affected the latest write, so that it can stand for its mode. */
  #isComparable = false
  readonly #byMode: Map<Mode, Spread>
  readonly #writes = new Map<string, { writer: string; value: string | null }>()
  readonly #reported = new BoundedMap<string, true>(REPORTED_MAX)

  private constructor(settings: Settings, byMode: Map<Mode, Spread>) {
    this.#settings = settings
    this.#byMode = byMode
    this.detection = new DetectionTracker(settings.threshold)
    this.replicas = new ReplicaTracker(this.#writes)
  }

  /** Starts `count` members. Each write that reaches all of them is stored in `byMode`. */
  static async start(count: number, settings: Settings, byMode: Map<Mode, Spread>): Promise<Experiment> {
    const experiment = new Experiment(settings, byMode)
    experiment.#fleet = await Fleet.start(count, optionsOf(settings), (node) => experiment.#follow(node))
    experiment.fleet.setNetwork(settings)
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
      arrivalMs: this.#spread?.arrivalMs(node.cluster) ?? null,
    }))
  }

  /** Reads the members' counters, opinions and roots. */
  sample(): void {
    const at = now()
    this.meter.sample(this.fleet, at)
    this.detection.sample(this.fleet, at)
    this.replicas.sample(this.fleet, this.meter.totals)
    const spread = this.#spread
    spread?.sample(this.meter)
    if (this.#isComparable && spread?.hasReachedAll) this.#byMode.set(spread.view.mode, spread.view)
  }

  /** Writes a key on a member, or deletes it if `value` is null. */
  write(writer: string, key: string, value: string | null): void {
    const { fleet } = this
    const { cluster } = fleet.runningNode(writer)
    const { state } = cluster
    if (key.startsWith(SAMPLE.prefix)) throw rejection(`keys that begin with ${SAMPLE.prefix} are reserved`)
    if (value === null && !state.has(key)) throw rejection(`${writer} has no value for this key`)
    if (!this.#writes.has(key) && this.#writes.size >= KEYS_MAX)
      throw rejection(`the playground tracks at most ${KEYS_MAX} keys: overwrite one, or reset`)
    this.meter.sample(fleet, now())
    const isAlone = this.meter.idleMs > 0
    const version = value === null ? void state.delete(key) : state.set(key, value).version
    this.#writes.set(key, { writer, value })
    this.#spread?.disturb()
    const { mode, delayMs } = this.#settings
    const members = fleet.running.map((node) => node.cluster)
    const write = { key, value, writer, mode, delayMs, version }
    this.#spread = new SpreadTracker(write, cluster, members, this.meter.totals)
    this.#isComparable = !fleet.isSplit && members.length === fleet.connected.length
    if (!this.#isComparable || !isAlone) this.#spread.disturb()
    this.#note('action', value === null ? `${writer} deleted ${key}` : `${writer} wrote ${key} = ${value}`)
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
    for (const { name } of this.fleet.connected) this.detection.mark(name, { at: now(), kind: 'split' })
    this.#disturb('Split the network in two')
  }

  heal(): void {
    if (!this.fleet.isSplit) throw rejection('the cluster is not split')
    this.meter.sample(this.fleet, now())
    this.replicas.beginRepair(this.fleet, this.meter.totals)
    this.fleet.heal()
    this.#disturb('Healed the network')
  }

  /** Applies settings that differ only in delay and loss. */
  setNetwork(settings: Settings): void {
    this.#settings = settings
    this.fleet.setNetwork(settings)
    this.#disturb(`The network has ${settings.delayMs} ms of delay and ${settings.lossPercent}% loss`)
  }

  /** Logs an action whose traffic spoils the running measurements. */
  #disturb(text: string): void {
    this.#isComparable = false
    this.#spread?.disturb()
    this.meter.disturb()
    this.#note('action', text)
  }

  #note(kind: LogLine['kind'], text: string): void {
    if (this.log.unshift({ at: now(), kind, text }) > LOG_LINES_MAX) this.log.pop()
  }

  /** Subscribes to a member's events and changes. Both finish when it stops. */
  #follow(node: Node): void {
    const { name, cluster } = node
    for (const [event, status, text] of STATUS_EVENTS)
      cluster.on(event, (member) => this.#report(node, member, status, text))
    cluster.on('error', (error) => this.#note('dead', `${name}: ${error.message}`))
    const watch = async (): Promise<void> => {
      for await (const change of cluster.state.watch()) {
        this.#spread?.observe(cluster, change, now())
        this.replicas.observe(cluster, change, change.origin !== name)
      }
    }
    watch().catch((error: Error) => this.#note('dead', `${name}: ${error.message}`))
  }

  #report(observer: Node, { name, id, incarnation }: Member, status: Liveness, text: string): void {
    const change = `${id} ${incarnation} ${status}`
    if (observer.condition !== 'running' || this.#reported.has(change)) return
    this.#reported.set(change, true)
    if (status === 'suspect')
      this.detection.addReported(name, attempt(() => observer.cluster.phi(name)) ?? null, now())
    if (status !== 'alive') this.detection.mark(name, { at: now(), kind: status })
    this.#note(status, `${name} ${text}, first seen by ${observer.name}`)
  }
}
