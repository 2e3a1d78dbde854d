import type { Cluster } from '../cluster.ts'
import type { ClusterRing } from '../coordination/ring/index.ts'
import type { Fleet, Node } from './fleet.ts'
import { type KeyRow, type Repair, SAMPLE, type Side, type View } from './model.ts'
import type { PacketEvent } from './wiretap.ts'

/** The latest write or delete of each key that the user has written. */
export type Writes = ReadonlyMap<string, { writer: string; value: string | null }>

const SAMPLE_ROW = `${SAMPLE.prefix}*`

function read({ state }: Cluster, key: string): string | null {
  if (key !== SAMPLE_ROW) return (state.get(key) as string | undefined) ?? null
  const count = state.keys({ prefix: SAMPLE.prefix }).length
  return count === 0 ? null : `${count.toLocaleString('en')} keys`
}

/** Compares the replicas on the sides of a partition, and measures their repair. */
export class ReplicaTracker {
  readonly #writes: Writes
  readonly #rings = new WeakMap<Cluster, ClusterRing>()
  /** The version of each of the user's keys on each member, unless it came with the member's initial state. */
  readonly #versions = new WeakMap<Cluster, Map<string, string>>()
  #repair: { view: Repair; startedAt: number; moved: Set<string> } | undefined

  constructor(writes: Writes) {
    this.#writes = writes
  }

  get isRepairing(): boolean {
    return this.#repair?.view.durationMs === null
  }

  view(fleet: Fleet): View['partition'] {
    const sides = sidesOf(fleet)
    return {
      isSplit: fleet.isSplit,
      sides: sides.map((nodes) => this.#describe(nodes)),
      keys: this.#rows(sides),
      repair: this.#repair?.view ?? null,
    }
  }

  forgetRepair(): void {
    this.#repair = undefined
  }

  /** Notes which keys differ. Call it just before the partition heals. */
  beginRepair(fleet: Fleet, startedAt: number): void {
    const differences = this.#rows(sidesOf(fleet)).filter(({ differs }) => differs)
    const figures = { keysMoved: 0, keys: 0, repairBytes: 0, allBytes: 0, stateBytes: 0, durationMs: null }
    this.#repair = { view: { differences, ...figures }, startedAt, moved: new Set() }
  }

  /** Takes a change of a member's replica. */
  observe(member: Cluster, { key, version }: { key: string; version: string }, isRemote: boolean): void {
    if (this.#writes.has(key)) this.#versions.getOrInsertComputed(member, () => new Map()).set(key, version)
    if (this.#repair === undefined || !isRemote) return
    const { view, moved } = this.#repair
    // A watcher can report a repaired key just after the roots have become equal.
    const row = key.startsWith(SAMPLE.prefix) ? SAMPLE_ROW : key
    if (this.isRepairing || view.differences.some((one) => one.key === row))
      view.keysMoved = moved.add(key).size
  }

  countPacket({ type, packet }: PacketEvent): void {
    if (type !== 'sent' || this.#repair === undefined || !this.isRepairing) return
    const { view } = this.#repair
    view.allBytes += packet.bytes
    if (packet.isRepair) view.repairBytes += packet.bytes
  }

  sample(fleet: Fleet, at: number): void {
    const [first, ...others] = fleet.connected.map(({ cluster }) => cluster)
    if (this.#repair === undefined || !this.isRepairing || first === undefined) return
    const { view, startedAt } = this.#repair
    view.keys = first.state.size
    view.stateBytes = first.metrics().namespaces['']?.bytes ?? 0
    const root = first.root()
    if (others.some((other) => other.root() !== root)) return
    view.durationMs = at - startedAt
    for (const row of view.differences) {
      const write = this.#writes.get(row.key)
      row.outcome = read(first, row.key)
      if (write?.value === row.outcome) row.lastWriter = write.writer
    }
  }

  #rows(sides: readonly Members[]): KeyRow[] {
    const rows = [...[...this.#writes.keys()].sort(), SAMPLE_ROW].map((key) => {
      const values = sides.map(([{ cluster }]) => read(cluster, key))
      const versions = sides.flatMap(([{ cluster }]) => this.#versions.get(cluster)?.get(key) ?? [])
      return { key, values, differs: new Set(values).size > 1 || new Set(versions).size > 1 }
    })
    return rows.filter(({ values }) => values.some((value) => value !== null))
  }

  #describe(nodes: Members): Side {
    const [{ name, cluster }] = nodes
    const ring = this.#rings.get(cluster) ?? cluster.ring()
    this.#rings.set(cluster, ring)
    const root = cluster.root()
    const agreeing = nodes.filter((node) => node.cluster.root() === root).length
    return { viewer: name, root, agreeing, members: nodes.length, shares: ring.shares() }
  }
}

type Members = [Node, ...Node[]]

/** The connected members of each side that has any. */
function sidesOf({ connected }: Fleet): Members[] {
  const sides = [0, 1].map((side) => connected.filter((node) => node.side === side))
  return sides.filter((nodes): nodes is Members => nodes.length > 0)
}
