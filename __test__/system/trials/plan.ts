// Draws the topology and the faults of one run from its seed. Each run uses only a few kinds of fault (swarm
// testing).
import { Dice } from './dice.ts'
import { recoveryMs, replicatedMs } from './features.ts'
import {
  addTraits,
  drawPlain,
  hostCount,
  isSeed,
  podsOf,
  slotsOf,
  type Topology,
  TRAITS,
  wholePods,
  zoneOf,
} from './topology.ts'

/** Faults that stop members and start them again. */
export const RESTARTS = ['crash', 'host', 'rolling', 'seeds', 'all', 'scale', 'lost'] as const
/** Faults that last seconds. */
export const DISRUPTIONS = ['partition', 'pause', 'block'] as const
/** Faults that leave members without room for new keys. */
export const LIMITS = ['entries', 'bytes', 'memory'] as const
/** Faults and procedures that by themselves may disturb no running member. */
export const HARMLESS = ['dns', 'rotation', 'backup'] as const
/** Faults that last longer than the recovery time, while other faults come and go. */
export const CONDITIONS = [...LIMITS, 'disk', 'quota', 'link', 'loss', 'cpu', 'flood', ...HARMLESS] as const
/** `interrupt` adds a second fault during the join or the repair that follows the first. */
export const KINDS = [...RESTARTS, ...DISRUPTIONS, ...CONDITIONS, 'interrupt'] as const

export type Kind = Exclude<(typeof KINDS)[number], 'interrupt'>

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
  /** Whether the current voters stop together and start together, `gapMs` before the other members. */
  votersFirst?: boolean
  /** Whether older members return with this release. */
  upgrades?: boolean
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
  /** The traits to use instead of drawn ones. */
  traits?: readonly string[] | undefined
  /** The traits and kinds of fault that are never drawn. */
  without?: readonly string[]
  episodes?: number | undefined
}

/** The episodes of a run. Up to half of them are suited to its traits. */
export const EPISODES = 4
/** A larger cluster has members that do not vote. */
const VOTERS_MAX = 5

export const isAmong = (kinds: readonly string[], kind: string): boolean => kinds.includes(kind)

/** Whether these faults of an episode are a single restart during which a seed always runs. */
export function isPlainRestart(topology: Topology, faults: { kind: string; slots: number[] }[]): boolean {
  const [fault, ...others] = faults
  if (fault === undefined || others.length > 0) return false
  if (fault.kind === 'rolling') return topology.seeds > 1
  return (
    fault.kind === 'crash' &&
    slotsOf(topology).some((slot) => isSeed(topology, slot) && !fault.slots.includes(slot))
  )
}

/** The slots of one host, or of one zone. */
function drawDomain(topology: Topology, dice: Dice): number[] {
  const { hosts, zones } = topology
  const host = dice.pick(hosts)
  const isZone = zones > 0 && dice.chance(0.6)
  return slotsOf(topology).filter((slot) =>
    isZone ? zoneOf(topology, slot) === host % zones : hosts[slot] === host,
  )
}

function drawFault(kind: Kind, topology: Topology, dice: Dice): Fault {
  const all = slotsOf(topology)
  const pods = podsOf(topology)
  const whole = (slots: number[]) => wholePods(topology, slots)
  const one = dice.some(all, 1)
  const graceful = dice.chance(0.5)
  const downtime = dice.chance(0.12) ? dice.between(40_000, 90_000) : dice.between(1_000, 8_000)
  switch (kind) {
    case 'crash': {
      const isByPod = pods.length < all.length && dice.chance(0.7)
      const among = isByPod ? pods : all
      const slots = dice.some(among, dice.between(1, among.length - 1))
      return { kind, slots: isByPod ? whole(slots) : slots, ms: dice.between(0, 6_000) }
    }
    case 'host':
      return { kind, slots: drawDomain(topology, dice), ms: dice.pick([8_000, 45_000]) }
    case 'lost': {
      const hosts = dice.some([...new Set(topology.hosts)], dice.between(1, hostCount(topology) - 1))
      const slots = dice.chance(0.5)
        ? drawDomain(topology, dice)
        : all.filter((slot) => hosts.includes(topology.hosts[slot] as number))
      return { kind, slots, ms: dice.pick([8_000, 20_000, 45_000]) }
    }
    case 'rolling':
      return { kind, slots: dice.some(all), graceful, gapMs: dice.between(1_000, 3_000) }
    case 'seeds':
      return { kind, slots: all.filter((slot) => isSeed(topology, slot)), graceful, ms: downtime }
    case 'all': {
      if (all.length > VOTERS_MAX && dice.chance(0.6))
        return {
          kind,
          slots: all,
          votersFirst: true,
          graceful,
          gapMs: recoveryMs(topology) / 2,
          ms: downtime,
        }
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
        slots: whole(dice.some(pods, dice.between(1, pods.length >> 1))),
        ms: dice.pick([2_000, 12_000, 20_000, 40_000]),
      }
    case 'pause':
      return { kind, slots: one, ms: dice.pick([700, 6_000, 12_000, 25_000]) }
    case 'block':
      return { kind, slots: one, ms: dice.between(500, 10_000) }
    case 'link':
      return { kind, slots: whole(dice.some(pods, 2)) }
    case 'loss':
      return { kind, slots: dice.chance(0.5) ? whole(one) : all, amount: dice.pick([2, 10, 25]) }
    case 'cpu':
      return { kind, slots: one, amount: dice.pick([10, 30]) }
    case 'flood':
      return { kind, slots: one, amount: dice.pick([5_000, 15_000, 20_000]) }
    case 'quota':
    case 'dns':
    case 'rotation':
    case 'backup':
      return { kind, slots: all }
    case 'disk':
      return { kind, slots: dice.chance(0.4) ? whole(one) : all }
    default:
      return { kind, slots: dice.chance(kind === 'memory' ? 0.75 : 0.4) ? one : all }
  }
}

function drawEvent(kind: Kind, topology: Topology, dice: Dice): Fault {
  const event = drawFault(kind, topology, dice)
  if (topology.older.length > 0 && isAmong(RESTARTS, kind)) event.upgrades = dice.chance(0.5)
  return event
}

/** A fault on a member that the event left running, from which the others copy or repair their state. */
function drawInterrupt(event: Fault, topology: Topology, dice: Dice): Fault & { afterMs: number } {
  const all = slotsOf(topology)
  const spared = all.filter((slot) => !event.slots.includes(slot))
  const kind =
    spared.length === 0 ? 'partition' : dice.pick(['pause', 'pause', 'partition', 'crash'] as const)
  const ms = kind === 'crash' ? dice.between(0, 6_000) : dice.pick([6_000, 25_000, 25_000])
  const one = dice.some(spared.length === 0 ? all : spared, 1)
  return {
    kind,
    slots: kind === 'partition' ? wholePods(topology, one) : one,
    ms,
    afterMs: dice.between(0, 400),
  }
}

function fits(kind: string, topology: Topology): boolean {
  const { storage, keys, seedsBy, delaysMs } = topology
  // The delayed links cannot carry bulk writes.
  const isNarrow = delaysMs.length > 0
  switch (kind) {
    case 'disk':
      return storage && !isNarrow
    case 'flood':
      return !isNarrow
    case 'host':
    case 'lost':
      return hostCount(topology) > 1
    case 'link':
      return podsOf(topology).length > 2
    case 'dns':
      return seedsBy !== 'address'
    case 'rotation':
      return keys
    default:
      return true
  }
}

/** The kinds of fault in an episode. */
interface Pairing {
  condition?: Kind
  event?: Kind
  /** Replaces drawn fields of the event, so that it stays within the guarantee that the episode exercises. */
  fixed?: Partial<Fault>
}

/** The slots of one pod: preferably with workers, and not the only seed, whose restart excuses a split brain. */
function drawPod(topology: Topology, dice: Dice): number[] {
  const pods = podsOf(topology)
    .filter((pod) => topology.seeds > 1 || !isSeed(topology, pod))
    .map((pod) => wholePods(topology, [pod]))
  const shared = pods.filter((slots) => slots.length > 1)
  return dice.pick(shared.length > 0 ? shared : pods)
}

/** The episodes that exercise what the traits of this topology change. */
function suitedTo(topology: Topology, dice: Dice): Pairing[] {
  const { hosts, zones, seedsBy, locks, storage, profile, older } = topology
  const slots = drawPod(topology, dice)
  const when = (holds: boolean, pairing: Pairing) => (holds ? [pairing] : [])
  return [
    // A DNS outage disturbs only the members that start during it.
    ...when(seedsBy !== 'address', { condition: 'dns', event: 'crash', fixed: { slots } }),
    // Members that stay must find the seeds again, at new addresses or without the help of the locks.
    ...when((seedsBy !== 'address' || !locks) && podsOf(topology).length > topology.seeds, {
      event: 'seeds',
    }),
    ...when(locks && storage && hosts.length > VOTERS_MAX, {
      event: 'all',
      fixed: { votersFirst: true, gapMs: recoveryMs(topology) / 2 },
    }),
    ...when(podsOf(topology).length < hosts.length && seedsBy === 'address', { event: 'crash' }),
    ...when(zones > 0, { event: 'lost' }),
    ...when(profile === 'wan', { condition: 'flood' }),
    ...when(older.length > 0, { event: 'rolling' }),
  ]
}

function drawKinds(topology: Topology, dice: Dice): string[] {
  if (dice.chance(0.05)) return []
  const fitting = (kinds: readonly string[]) => kinds.filter((kind) => fits(kind, topology))
  const kinds = [
    ...dice.some(fitting(RESTARTS), dice.between(1, 2)),
    ...(dice.chance(0.5) ? ['partition'] : []),
    ...dice.some(['pause', 'block'], dice.between(0, 1)),
    ...dice.some(fitting(CONDITIONS), dice.between(0, 3)),
    ...(dice.chance(0.5) ? ['interrupt'] : []),
  ]
  return [...new Set(kinds)]
}

/** Far more than the draws that any possible combination of traits and faults needs. */
const DRAWS_MAX = 10_000

function drawTopology(seed: number, dice: Dice, { kinds, traits, without = [] }: PlanOptions): Topology {
  // Traits have their own dice, so that a seed keeps its plain cluster whichever traits it gets.
  const traitDice = new Dice(~seed)
  const possible = TRAITS.filter((trait) => !without.includes(trait))
  for (let draws = 0; draws < DRAWS_MAX; draws++) {
    const topology = addTraits(drawPlain(dice), traitDice, possible, traits)
    if (topology !== undefined && (kinds ?? []).every((kind) => fits(kind, topology))) return topology
  }
  throw new Error('no cluster can have all of these traits and faults')
}

/** The same seed and options always give the same plan. Throws if the options contradict each other. */
export function drawPlan(seed: number, options: PlanOptions = {}): Plan {
  const dice = new Dice(seed)
  const topology = drawTopology(seed, dice, options)
  const kinds = options.kinds ?? drawKinds(topology, dice).filter((kind) => !options.without?.includes(kind))
  const isAllowed = (kind: Kind) => fits(kind, topology) && !options.without?.includes(kind)
  const draw = ({ condition, event, fixed }: Pairing): Episode => ({
    ...(condition && { condition: drawFault(condition, topology, dice) }),
    ...(event && { event: { ...drawEvent(event, topology, dice), ...fixed } }),
  })
  const among = (...groups: (readonly string[])[]) =>
    dice.some(kinds.filter((kind): kind is Kind => isAmong(groups.flat(), kind)))
  const [events, conditions] = [among(RESTARTS, DISRUPTIONS), among(CONDITIONS)]
  const total = events.length + conditions.length === 0 ? 0 : (options.episodes ?? EPISODES)
  // These get no further faults, which would excuse most of what they check.
  const pairings = options.kinds
    ? []
    : suitedTo(topology, dice).filter(({ condition, event }) =>
        [condition, event].every((kind) => kind === undefined || isAllowed(kind)),
      )
  const suited = dice.some(pairings, total >> 1).map(draw)
  const count = total - suited.length
  const swarm = Array.from({ length: count }, (_, n) => {
    const condition = conditions[events.length === 0 ? n % conditions.length : count - 1 - n]
    const episode = draw({ ...(condition && { condition }) })
    const event = events[n % events.length]
    if (event === undefined || (condition !== undefined && dice.chance(0.15))) return episode
    episode.event = drawEvent(event, topology, dice)
    if (kinds.includes('interrupt') && dice.chance(0.7))
      episode.interrupt = drawInterrupt(episode.event, topology, dice)
    return episode
  })
  const episodes = [...suited, ...swarm]
  // Before any other fault, nothing excuses a restarted server that lacks a login or logout from its downtime.
  if (topology.web && !options.kinds && total > 0 && isAllowed('crash'))
    episodes.unshift({
      event: { kind: 'crash', slots: drawPod(topology, dice), ms: 4 * replicatedMs(topology) },
    })
  return { seed, topology, episodes }
}

const fields = (of: object): string =>
  Object.entries(of)
    .filter(([, value]) => `${value}` !== '')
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
