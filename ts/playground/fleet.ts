import { randomBytes } from 'node:crypto'
import { isRunning, nativeOf } from '../addon/natives.ts'
import type { Cluster } from '../cluster.ts'
import { attempt, HearsayError } from '../common/errors.ts'
import type { ClusterOptions } from '../options/options.ts'
import { createTestCluster, faults, type TestCluster } from '../testing.ts'
import { type Condition, MEMBERS_MAX, type Network } from './model.ts'

/** A member's place in the playground, which outlives its restarts. */
export interface Node {
  readonly name: string
  readonly index: number
  cluster: Cluster
  address: string
  condition: Condition
  side: number
}

/** The error for an action that is impossible at the moment. */
export const rejection = (text: string): HearsayError => new HearsayError('ERR_HEARSAY_ARGUMENT', text)

const isCut = (a: Node, b: Node): boolean =>
  a !== b && (a.side !== b.side || a.condition === 'silenced' || b.condition === 'silenced')

/** The members of the playground, and the faults between them. Calls must not overlap. */
export class Fleet {
  readonly nodes: Node[] = []
  readonly #members: TestCluster
  readonly #onStart: (node: Node) => void
  #network: Network = { delayMs: 0, jitterMs: 0, lossPercent: 0 }

  private constructor(members: TestCluster, onStart: (node: Node) => void) {
    this.#members = members
    this.#onStart = onStart
    for (const cluster of members.clusters) this.#adopt(cluster)
  }

  /** Starts `count` members. `onStart` is called for each of them, and for each later start or restart. */
  static async start(count: number, options: ClusterOptions, onStart: (node: Node) => void): Promise<Fleet> {
    // The label keeps out another cluster that takes the port of a killed member.
    const cluster = `playground-${randomBytes(4).toString('hex')}`
    const members = await createTestCluster(count, (index) => ({
      ...options,
      name: `m${index + 1}`,
      bind: '127.0.0.1:0',
      profile: 'lan',
      cluster,
      logger: {},
    }))
    return new Fleet(members, onStart)
  }

  /** The members that run, including silenced ones. */
  get running(): Node[] {
    return this.nodes.filter(
      ({ condition, cluster }) => (condition === 'running' || condition === 'silenced') && isRunning(cluster),
    )
  }

  /** The members that run and are not silenced. */
  get connected(): Node[] {
    return this.running.filter(({ condition }) => condition === 'running')
  }

  get isSplit(): boolean {
    return this.nodes.some(({ side }) => side === 1)
  }

  node(name: string): Node {
    const node = this.nodes.find((one) => one.name === name)
    if (node === undefined) throw rejection(`there is no member '${name}'`)
    return node
  }

  runningNode(name: string): Node {
    const node = this.node(name)
    if (!this.running.includes(node)) throw rejection(`${name} is not running: restart it first`)
    return node
  }

  /** Whether a packet can travel between these members now. */
  connects(from: string, to: string): boolean {
    const [a, b] = [this.node(from), this.node(to)]
    return isRunning(a.cluster) && isRunning(b.cluster) && !isCut(a, b)
  }

  async add(): Promise<Node> {
    if (this.nodes.length >= MEMBERS_MAX)
      throw rejection(`the playground has at most ${MEMBERS_MAX} members, including stopped ones`)
    // Its address is unknown until it runs, so it would briefly connect the two sides.
    if (this.isSplit) throw rejection('heal the partition before you add a member')
    const node = this.#adopt(await this.#members.add({ seeds: this.#seeds(0) }))
    this.#injectFaults()
    return node
  }

  async restart(node: Node): Promise<void> {
    node.condition = 'killed'
    node.cluster = await this.#members.restart(node.index, { seeds: this.#seeds(node.side) })
    node.address = node.cluster.self.address
    node.condition = 'running'
    this.#injectFaults()
    this.#onStart(node)
  }

  async kill(node: Node): Promise<void> {
    node.condition = 'killed'
    await this.#members.kill(node.index)
  }

  async leave(node: Node): Promise<void> {
    node.condition = 'left'
    await node.cluster.leave()
  }

  setSilenced(node: Node, isSilenced: boolean): void {
    node.condition = isSilenced ? 'silenced' : 'running'
    this.#injectFaults()
  }

  /** Moves the later half of the connected members to the second side. */
  split(): void {
    const { connected } = this
    if (this.isSplit) throw rejection('the cluster is already split')
    if (connected.length < 2) throw rejection('a split needs two members that run and are not silenced')
    for (const node of connected.slice(Math.ceil(connected.length / 2))) node.side = 1
    this.#injectFaults()
  }

  heal(): void {
    if (!this.isSplit) throw rejection('the cluster is not split')
    for (const node of this.nodes) node.side = 0
    this.#injectFaults()
  }

  setNetwork(network: Network): void {
    this.#network = network
    this.#injectFaults()
  }

  /** Draws a new delay for what each member sends next. Frequent calls make the jitter. */
  varyDelays(): void {
    const { delayMs, jitterMs } = this.#network
    if (jitterMs === 0) return
    for (const { cluster } of this.running)
      attempt(() => nativeOf(cluster).faultDelay(delayMs + Math.random() * jitterMs, 0))
  }

  /**
   * Teaches every link of the relay tree its round trip, with a write on each member. After a change of the
   * delay, the user's first write would otherwise be retransmitted several times.
   */
  warmUpTree(): void {
    for (const { name, cluster } of this.connected)
      cluster.namespace('warm-up').state.set(name, this.#network.delayMs)
  }

  stop(): Promise<void> {
    return this.#members.stopAll()
  }

  #adopt(cluster: Cluster): Node {
    const { name, address } = cluster.self
    const node: Node = { name, index: this.nodes.length, cluster, address, condition: 'running', side: 0 }
    this.nodes.push(node)
    this.#onStart(node)
    return node
  }

  /** One reachable member. Without any, all running members, which a new member retries until a fault is removed. */
  #seeds(side: number): string[] {
    const reachable = this.connected.find((node) => node.side === side)
    return (reachable === undefined ? this.running : [reachable]).map(({ address }) => address)
  }

  /**
   * Replaces each member's faults. Both ends block a cut link, so nothing crosses it while one end is being
   * reset.
   */
  #injectFaults(): void {
    for (const node of this.running) {
      const own = faults(node.cluster)
      own.heal()
      own.cut(this.nodes.filter((other) => isCut(node, other)).map(({ address }) => address))
      // This also blocks members that start later.
      if (node.condition === 'silenced') this.#members.isolate(node.index)
    }
    this.#members.delay(this.#network.delayMs)
    this.#members.loss(this.#network.lossPercent / 100)
  }
}
