// Draws the topology and the faults of one run from its seed. Each run uses only a few kinds of fault (swarm
// testing).
import { seeded } from '../../support/seeded.js'

/** Faults that stop members and start them again. */
export const RESTARTS = ['crash', 'host', 'rolling', 'seeds', 'all', 'scale'] as const
/** Faults that last seconds. */
export const DISRUPTIONS = ['partition', 'pause', 'block'] as const
/** Faults that leave members without room for new keys. */
export const LIMITS = ['entries', 'bytes', 'memory'] as const
/** Faults that last longer than the recovery time, while other faults come and go. */
export const CONDITIONS = [...LIMITS, 'disk', 'quota', 'link', 'loss', 'cpu', 'flood'] as const
/** `interrupt` adds a second fault during the join or the repair that follows the first. */
export const KINDS = [...RESTARTS, ...DISRUPTIONS, ...CONDITIONS, 'interrupt'] as const

export type Kind = Exclude<(typeof KINDS)[number], 'interrupt'>

/** A slot is a place for one member at a time, with a network interface and a disk. */
export interface Topology {
  /** The host of each slot. */
  hosts: number[]
  /** The first slots are the seeds. */
  seeds: number
  /** Whether a restarted member gets a new name and, unless it is a seed, a new address. */
  newAddresses: boolean
  storage: boolean
  keys: boolean
  /** Size of the state, besides the keys that the application writes. */
  megabytes: number
  /** Calls on the shared state, per member and second. */
  rate: number
}

export interface Fault {
  kind: Kind
  /** The affected slots. Members stop in this order. */
  slots: number[]
  /**
   * The duration or downtime. A condition lasts until the recovery time has passed after the other faults.
   */
  ms?: number
  /** Whether members call `leave`. Otherwise they are killed. */
  graceful?: boolean
  /** The time between two stops or starts. */
  gapMs?: number
  /** The order in which members start again. */
  order?: number[]
  /** Writes per second for `flood`, percent of packets for `loss`, percent of time running for `cpu`. */
  amount?: number
}

/** Faults that overlap. The cluster must recover before the next episode begins. */
export interface Episode {
  condition?: Fault
  event?: Fault
  /** Begins `afterMs` after the event starts its first member or, if it starts none, after it is over. */
  interrupt?: Fault & { afterMs: number }
}

export interface Plan {
  seed: number
  topology: Topology
  episodes: Episode[]
}

export interface PlanOptions {
  /** The kinds of fault to use instead of drawn ones. */
  kinds?: readonly string[] | undefined
  episodes?: number | undefined
}

export const isAmong = (kinds: readonly string[], kind: string): boolean => kinds.includes(kind)

export const slotsOf = ({ hosts }: Topology): number[] => hosts.map((_, slot) => slot)

class Dice {
  readonly #next: () => number

  constructor(seed: number) {
    this.#next = seeded(seed)
  }

  chance(probability: number): boolean {
    return this.#next() < probability
  }

  between(least: number, most: number): number {
    return least + Math.floor(this.#next() * (most - least + 1))
  }

  pick<T>(items: readonly T[]): T {
    return items[this.between(0, items.length - 1)] as T
  }

  /** Up to `count` different items, in random order. */
  some<T>(items: readonly T[], count = items.length): T[] {
    const left = [...items]
    const length = Math.min(count, left.length)
    return Array.from({ length }, () => left.splice(this.between(0, left.length - 1), 1)[0] as T)
  }
}

function drawTopology(dice: Dice): Topology {
  const members = dice.pick([2, 3, 3, 3, 4, 4, 5, 5, 6])
  const hosts = Math.min(members, dice.pick([1, 2, 3, 3, 6]))
  const slots = Array.from({ length: members }, (_, n) => (n < hosts ? n : dice.between(0, hosts - 1)))
  return {
    hosts: dice.some(slots),
    seeds: Math.min(members, dice.pick([1, 2, 3, 3, 3, 6])),
    newAddresses: dice.chance(0.4),
    storage: dice.chance(0.6),
    keys: dice.chance(0.5),
    megabytes: dice.pick([0, 2, 60]),
    rate: dice.pick([8, 12, 25]),
  }
}

function drawFault(kind: Kind, topology: Topology, dice: Dice): Fault {
  const all = slotsOf(topology)
  const one = dice.some(all, 1)
  const graceful = dice.chance(0.5)
  const downtime = dice.chance(0.12) ? dice.between(40_000, 90_000) : dice.between(1_000, 8_000)
  switch (kind) {
    case 'crash':
      return { kind, slots: dice.some(all, dice.between(1, all.length - 1)), ms: dice.between(0, 6_000) }
    case 'host': {
      const host = dice.pick(topology.hosts)
      return {
        kind,
        slots: all.filter((slot) => topology.hosts[slot] === host),
        ms: dice.pick([8_000, 45_000]),
      }
    }
    case 'rolling':
      return { kind, slots: dice.some(all), graceful, gapMs: dice.between(1_000, 3_000) }
    case 'seeds':
      return { kind, slots: all.slice(0, topology.seeds), graceful, ms: downtime }
    case 'all': {
      const gapMs = dice.pick([0, 2_000, 7_000, 7_000])
      const slots = dice.some(all)
      return { kind, slots, order: dice.chance(0.5) ? slots : dice.some(all), graceful, gapMs, ms: downtime }
    }
    case 'scale':
      return {
        kind,
        slots: all.slice(1).reverse(),
        graceful: true,
        gapMs: dice.pick([0, 1_000]),
        ms: downtime,
      }
    case 'partition':
      return {
        kind,
        slots: dice.some(all, dice.between(1, all.length >> 1)),
        ms: dice.pick([2_000, 12_000, 20_000, 40_000]),
      }
    case 'pause':
      return { kind, slots: one, ms: dice.pick([700, 6_000, 12_000, 25_000]) }
    case 'block':
      return { kind, slots: one, ms: dice.between(500, 10_000) }
    case 'link':
      return { kind, slots: dice.some(all, 2) }
    case 'loss':
      return { kind, slots: dice.chance(0.5) ? one : all, amount: dice.pick([2, 10, 25]) }
    case 'cpu':
      return { kind, slots: one, amount: dice.pick([10, 30]) }
    case 'flood':
      return { kind, slots: one, amount: dice.pick([5_000, 15_000, 20_000]) }
    case 'quota':
      return { kind, slots: all }
    default:
      return { kind, slots: dice.chance(kind === 'memory' ? 0.75 : 0.4) ? one : all }
  }
}

/** A fault on a member that the event left running, from which the others copy or repair their state. */
function drawInterrupt(event: Fault, topology: Topology, dice: Dice): Fault & { afterMs: number } {
  const all = slotsOf(topology)
  const spared = all.filter((slot) => !event.slots.includes(slot))
  const kind =
    spared.length === 0 ? 'partition' : dice.pick(['pause', 'pause', 'partition', 'crash'] as const)
  const ms = kind === 'crash' ? dice.between(0, 6_000) : dice.pick([6_000, 25_000, 25_000])
  return { kind, slots: dice.some(spared.length === 0 ? all : spared, 1), ms, afterMs: dice.between(0, 400) }
}

function fits(kind: string, { hosts, storage }: Topology): boolean {
  if (kind === 'disk') return storage
  if (kind === 'host') return new Set(hosts).size > 1
  return kind !== 'link' || hosts.length > 2
}

function drawKinds(topology: Topology, dice: Dice): string[] {
  if (dice.chance(0.05)) return []
  const fitting = (kinds: readonly string[]) => kinds.filter((kind) => fits(kind, topology))
  return [
    ...dice.some(fitting(RESTARTS), dice.between(1, 2)),
    ...(dice.chance(0.5) ? ['partition'] : []),
    ...dice.some(['pause', 'block'], dice.between(0, 1)),
    ...dice.some(fitting(CONDITIONS), dice.between(0, 3)),
    ...(dice.chance(0.5) ? ['interrupt'] : []),
  ]
}

/** The same seed and options always give the same plan. */
export function drawPlan(seed: number, options: PlanOptions = {}): Plan {
  const dice = new Dice(seed)
  let topology = drawTopology(dice)
  while (options.kinds?.some((kind) => !fits(kind, topology))) topology = drawTopology(dice)
  const kinds = options.kinds ?? drawKinds(topology, dice)
  const among = (...groups: (readonly string[])[]) =>
    dice.some(kinds.filter((kind): kind is Kind => isAmong(groups.flat(), kind)))
  const [events, conditions] = [among(RESTARTS, DISRUPTIONS), among(CONDITIONS)]
  const count = events.length + conditions.length === 0 ? 0 : (options.episodes ?? 3)
  const episodes = Array.from({ length: count }, (_, n) => {
    const episode: Episode = {}
    const condition = conditions[events.length === 0 ? n % conditions.length : count - 1 - n]
    if (condition !== undefined) episode.condition = drawFault(condition, topology, dice)
    const event = events[n % events.length]
    if (event === undefined || (condition !== undefined && dice.chance(0.15))) return episode
    episode.event = drawFault(event, topology, dice)
    if (kinds.includes('interrupt') && dice.chance(0.7))
      episode.interrupt = drawInterrupt(episode.event, topology, dice)
    return episode
  })
  return { seed, topology, episodes }
}

const fields = (of: object): string =>
  Object.entries(of)
    .map(([name, value]) => `${name}=${value}`)
    .join(' ')

/** The plan as lines of text. */
export function describe({ topology, episodes }: Plan): string[] {
  const faults = episodes.flatMap((episode, n) =>
    Object.entries(episode).map(
      ([role, { kind, ...rest }]) => `episode ${n + 1} ${role}: ${kind} ${fields(rest)}`,
    ),
  )
  return [`topology: ${fields(topology)}`, ...faults]
}
