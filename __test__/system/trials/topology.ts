// Draws the deployment of one run: a plain cluster, and a few traits that change it.
import type { Dice } from './dice.ts'

/** A slot is a place for one member at a time. A pod is a network interface and a disk for one or more slots. */
export interface Topology {
  /** The host of each slot. */
  hosts: number[]
  /** The pod of each slot, numbered like its first slot. Workers in one pod share a port and a storage path. */
  pods: number[]
  /** The number of zones, or 0 if members have no `zone` tag. */
  zones: number
  /** The first pods are the seeds. */
  seeds: number
  seedsBy: 'address' | 'dns' | 'function'
  /** Whether a restarted member gets a new name and, unless `seeds` lists its address, a new address. */
  newAddresses: boolean
  storage: boolean
  keys: boolean
  profile: 'local' | 'lan' | 'wan'
  /** Each host's one-way delay to a central switch. Empty on a LAN. */
  delaysMs: number[]
  /** How far each host's wall clock is ahead, in seconds. Empty if all clocks are right. */
  aheadS: number[]
  /** The slots that begin with the previous release. */
  older: number[]
  /** Whether the application uses locks, leaders and atomic updates. */
  locks: boolean
  /** Whether the application uses sessions, rate limits, presence and Socket.IO. */
  web: boolean
  /** Size of the state, besides the keys that the application writes. */
  megabytes: number
  /** Calls on the shared state, per member and second. */
  rate: number
  /** The shortest average pause of the application's loops. Drawn topologies have none. */
  pauseMinMs?: number
}

/** The probability of each trait, in a run that can have it. */
const CHANCES = {
  mixed: 0.3,
  delay: 0.35,
  large: 0.35,
  workers: 0.5,
  zones: 0.35,
  function: 0.35,
  dns: 0.5,
  local: 0.3,
  wan: 0.35,
  skew: 0.3,
  lockless: 0.2,
  web: 0.7,
}

export type Trait = keyof typeof CHANCES
export const TRAITS = Object.keys(CHANCES) as Trait[]

/** Limits the state of large and distant clusters, so that one machine can carry their traffic. */
const SMALL_MEGABYTES = 2
/** With jitter, the longest is at the end of the supported range. */
const ROUND_TRIPS_MS = [80, 240, 320, 390]
/** The delay of a host that is close to the switch. */
const NEAR_MS = 2
/** Clocks must differ by under 10 s. */
const AHEAD_MAX_S = 9

export const slotsOf = ({ hosts }: Topology): number[] => hosts.map((_, slot) => slot)
export const podsOf = ({ pods }: Topology): number[] => [...new Set(pods)]
export const hostCount = ({ hosts }: Topology): number => new Set(hosts).size
export const podOf = ({ pods }: Topology, slot: number): number => pods[slot] as number
export const isSeed = (topology: Topology, slot: number): boolean => podOf(topology, slot) < topology.seeds

export const zoneOf = ({ hosts, zones }: Topology, slot: number): number | undefined =>
  zones === 0 ? undefined : (hosts[slot] as number) % zones

/** These slots, and the other slots of their pods. */
export const wholePods = (topology: Topology, slots: number[]): number[] => [
  ...new Set(
    slots.flatMap((slot) =>
      slotsOf(topology).filter((other) => topology.pods[other] === topology.pods[slot]),
    ),
  ),
]

/** The other slots in the pod of this slot. */
export const siblingsOf = (topology: Topology, slot: number): number[] =>
  wholePods(topology, [slot]).filter((other) => other !== slot)

/** The longest round trip between two hosts. */
export function roundTripMs({ delaysMs }: Topology): number {
  const [first = 0, second = 0] = delaysMs.toSorted((a, b) => b - a)
  return 2 * (first + second)
}

/** The round trip between the hosts of two slots. */
export function roundTripBetween({ hosts, delaysMs }: Topology, a: number, b: number): number {
  const delayMs = (slot: number) => delaysMs[hosts[slot] as number] ?? 0
  return hosts[a] === hosts[b] ? 0 : 2 * (delayMs(a) + delayMs(b))
}

/** The largest difference between two wall clocks. */
export const skewMs = ({ aheadS }: Topology): number => 1_000 * Math.max(0, ...aheadS)

/** A cluster without traits. */
export function drawPlain(dice: Dice): Topology {
  const members = dice.pick([2, 3, 3, 3, 4, 4, 5, 5, 6])
  const hosts = Math.min(members, dice.pick([1, 2, 3, 3, 6]))
  const slots = Array.from({ length: members }, (_, n) => (n < hosts ? n : dice.between(0, hosts - 1)))
  return {
    hosts: dice.some(slots),
    pods: slots.map((_, slot) => slot),
    zones: 0,
    seeds: Math.min(members, dice.pick([1, 2, 3, 3, 3, 6])),
    seedsBy: 'address',
    newAddresses: dice.chance(0.4),
    storage: dice.chance(0.6),
    keys: dice.chance(0.5),
    profile: 'lan',
    delaysMs: [],
    aheadS: [],
    older: [],
    locks: true,
    web: false,
    megabytes: dice.pick([0, 2, 60]),
    rate: dice.pick([8, 12, 25]),
  }
}

function canHave(trait: Trait, topology: Topology): boolean {
  const hosts = hostCount(topology)
  switch (trait) {
    case 'delay':
    case 'zones':
    case 'skew':
      return hosts > 1
    // One key changes hands only a few times a second between regions, and all members update it.
    case 'large':
      return topology.delaysMs.length === 0
    case 'workers':
      return topology.hosts.length < 12
    case 'dns':
      return topology.seedsBy === 'address'
    case 'local':
      return hosts === 1
    case 'wan':
      return topology.profile === 'lan'
    default:
      return true
  }
}

function add(trait: Trait, topology: Topology, dice: Dice): Partial<Topology> {
  const { hosts, pods, older } = topology
  const perHost = (value: (host: number) => number) =>
    Array.from({ length: hostCount(topology) }, (_, host) => value(host))
  const megabytes = Math.min(topology.megabytes, SMALL_MEGABYTES)
  switch (trait) {
    case 'mixed':
      return { older: dice.some(pods, dice.between(1, pods.length - 1)) }
    case 'delay': {
      const farMs = dice.pick(ROUND_TRIPS_MS) / 4
      const near = dice.chance(0.5) ? dice.pick(hosts) : undefined
      return { delaysMs: perHost((host) => (host === near ? NEAR_MS : Math.floor(farMs))), megabytes }
    }
    case 'large': {
      const added = Array.from({ length: dice.pick([7, 7, 9, 12]) - hosts.length }, (_, n) => n)
      const hasOwnHosts = dice.chance(0.5)
      return {
        hosts: [...hosts, ...added.map((n) => (hasOwnHosts ? hostCount(topology) + n : dice.pick(hosts)))],
        pods: [...pods, ...added.map((n) => hosts.length + n)],
        megabytes,
      }
    }
    case 'workers': {
      const shared = dice.some(pods, Math.min(dice.between(1, 3), 12 - hosts.length))
      const isOlder = (n: number) => older.includes(shared[n] as number)
      return {
        hosts: [...hosts, ...shared.map((pod) => hosts[pod] as number)],
        pods: [...pods, ...shared],
        older: [...older, ...shared.flatMap((_, n) => (isOlder(n) ? [hosts.length + n] : []))],
        ...(hosts.length + shared.length > 6 && { megabytes }),
      }
    }
    case 'zones':
      return { zones: Math.min(hostCount(topology), dice.pick([2, 3, 3])) }
    case 'function':
    case 'dns':
      return { seedsBy: trait, newAddresses: dice.chance(0.75) }
    case 'local':
    case 'wan':
      return { profile: trait }
    case 'skew': {
      const [right, fastest] = dice.some(perHost((host) => host))
      const maxS = dice.pick([2, AHEAD_MAX_S])
      return {
        aheadS: perHost((host) => (host === right ? 0 : host === fastest ? maxS : dice.between(0, maxS))),
      }
    }
    case 'lockless':
      return { locks: false }
    case 'web':
      return { web: true }
  }
}

/**
 * Adds the `wanted` traits or, without that list, random ones of the `possible` traits. Returns undefined if
 * the cluster cannot have a wanted trait.
 */
export function addTraits(
  plain: Topology,
  dice: Dice,
  possible: readonly Trait[],
  wanted?: readonly string[],
): Topology | undefined {
  let topology = plain
  for (const trait of TRAITS) {
    if (!(wanted?.includes(trait) ?? dice.chance(CHANCES[trait]))) continue
    if (possible.includes(trait) && canHave(trait, topology))
      topology = { ...topology, ...add(trait, topology, dice) }
    else if (wanted !== undefined) return undefined
  }
  return topology
}
