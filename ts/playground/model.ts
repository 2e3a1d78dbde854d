// What the playground's server and its page exchange. Both load this file, so it imports nothing.

/** Maximum members, including stopped ones. */
export const MEMBERS_MAX = 32
/** Maximum distinct keys that the user can write until the members restart. */
export const KEYS_MAX = 32
export const KEY_LENGTH_MAX = 64
export const VALUE_LENGTH_MAX = 256
/** The keys that give the state a realistic size. The page lists them as one row. */
export const SAMPLE = { prefix: 'sample/', keys: 1_000 } as const

/** A longer value is shown by its start and its size. */
const VALUE_SHOWN_MAX = 48

export const bytesOf = (value: string | null): number => new TextEncoder().encode(value ?? '').length

/** Describes a write in one line. */
export function assignment(key: string, value: string): string {
  const characters = [...value]
  if (characters.length <= VALUE_SHOWN_MAX) return `${key} = ${value}`
  return `${key} = ${characters.slice(0, VALUE_SHOWN_MAX / 4).join('')}… (${bytesOf(value)} B)`
}

/** The values of `gossip.style`. */
export const STYLES = ['tree', 'push-pull', 'push', 'pull', 'lazy-push'] as const
export type Style = (typeof STYLES)[number]

export const PHI_MODELS = ['normal', 'exponential', 'pekko'] as const

/** The settings that select the algorithms. */
export interface Algorithms {
  style: Style
  fanout: number
  /** Whether a member passes a write on immediately, instead of in its next round. */
  flush: boolean
  /** The rounds in which a member gossips a write before it grows cold. 0 selects the style's own rule. */
  hotRounds: number
  model: (typeof PHI_MODELS)[number]
  threshold: number
  heartbeatMs: number
  /** Whether a member is declared dead soon after the threshold, or only after probes and `patienceMs`. */
  verdict: 'patient' | 'prompt'
  intervalMs: number
  /** Anti-entropy leaves younger writes to gossip. */
  settleMs: number
}

/** The injected faults. Each datagram is delayed by `delayMs`, plus a random part of `jitterMs`. */
export interface Network {
  delayMs: number
  jitterMs: number
  lossPercent: number
}

export type Settings = Algorithms & Network

/** Whether writes travel in gossip rounds. */
export const hasRounds = ({ style }: Settings): boolean => style !== 'tree'

/** The tree always flushes, and pull always waits for a poll. */
export const canChooseFlush = (style: Style): boolean => style !== 'tree' && style !== 'pull'

export const RANGES = {
  fanout: [1, 16],
  hotRounds: [0, 32],
  settleMs: [1_000, 60_000],
  threshold: [1, 16],
  heartbeatMs: [100, 5_000],
  intervalMs: [50, 5_000],
  delayMs: [0, 1_000],
  jitterMs: [0, 1_000],
  lossPercent: [0, 90],
} as const

/** Each preset has all algorithms, so that nothing of an earlier choice reaches the options. */
export const PRESETS: Readonly<Record<'defaults' | 'textbook', Algorithms & Partial<Settings>>> = {
  defaults: {
    style: 'tree',
    fanout: 3,
    flush: false,
    hotRounds: 0,
    model: 'normal',
    threshold: 8,
    heartbeatMs: 2_000,
    verdict: 'patient',
    // Much longer than hearsay's default, so that rounds can be watched.
    intervalMs: 400,
    settleMs: 3_000,
  },
  textbook: {
    style: 'push-pull',
    fanout: 3,
    flush: false,
    hotRounds: 0,
    model: 'exponential',
    threshold: 8,
    heartbeatMs: 250,
    verdict: 'prompt',
    settleMs: 3_000,
    // The papers assume that an exchange completes within its round.
    intervalMs: 400,
    delayMs: 20,
  },
}

/** The model of the papers: one call in each round, and neither anti-entropy nor a cold rumor cuts it short. */
const PURE_ROUNDS = { fanout: 1, flush: false, hotRounds: 7, intervalMs: 400, delayMs: 20, settleMs: 20_000 }

/** The gossip styles that the page offers for comparison, with their settings. */
export const COMPARED_STYLES: Readonly<
  Record<'relay tree' | 'push' | 'pull' | 'push-pull', Partial<Settings>>
> = {
  'relay tree': { style: 'tree', fanout: 3, hotRounds: 0, delayMs: 250, settleMs: 3_000 },
  push: { ...PURE_ROUNDS, style: 'push' },
  pull: { ...PURE_ROUNDS, style: 'pull' },
  'push-pull': { ...PURE_ROUNDS, style: 'push-pull' },
}

export type Panel = 'gossip' | 'detection' | 'partition' | 'merkle' | 'traffic'

export type MemberAction = 'select' | 'silence' | 'resume' | 'kill' | 'leave' | 'restart'

/** A member is identified by its name. */
export type ClusterAction =
  | { type: MemberAction; member: string }
  | { type: 'write'; member: string; key: string; value: string }
  | { type: 'delete'; member: string; key: string }
  | { type: 'configure'; settings: Partial<Settings> }
  | { type: 'add' | 'split' | 'heal' | 'fill' }
  | { type: 'reset' }

/**
 * The body of `POST /actions`. `open` plays the opening story, unless any action came before it. `take-over`
 * stops that story, and no other.
 */
export type Action = ClusterAction | { type: 'story'; id: string } | { type: 'open' | 'take-over' }

/** What the user has done to a member. */
export type Condition = 'running' | 'silenced' | 'killed' | 'left'
/** What its peers believe. */
export type Liveness = 'alive' | 'suspect' | 'dead' | 'left'

export interface MemberView {
  name: string
  condition: Condition
  /** The side of the partition: 0, or 1 during a split. */
  side: number
  /** The worst status that a reachable peer has for it. Null if there is no such peer. */
  liveness: Liveness | null
  /** Whether its replica has the latest write. */
  hasWrite: boolean
}

/** Two members that exchange heartbeats. It is overdue if either has a phi above the threshold for the other. */
export type Link = [a: string, b: string, isOverdue: boolean]

/** How a copy of a write was brought about: by its sender, by its receiver, or by anti-entropy. */
export const WAYS = ['pushed', 'pulled', 'repaired'] as const
export type Way = (typeof WAYS)[number]

/** What a packet does. A copy is `redundant` if its receiver already had the write. */
export type Role = Way | 'redundant' | 'summary' | 'request' | 'poll' | 'ack' | 'compare'

export const isWay = (role: Role): role is Way => (WAYS as readonly Role[]).includes(role)

/** A real packet in a recording. Times count from the start of the recording. */
export interface Flight {
  from: string
  to: string
  role: Role
  sentMs: number
  /** When it arrived, or would have arrived. */
  dueMs: number
  bytes: number
  isLost: boolean
}

/** How a member got a write. */
export interface Receipt {
  member: string
  /** The sender of its first copy. This and `way` are null for the writer, or if the tap missed the copy. */
  from: string | null
  way: Way | null
  atMs: number
  /** When the member stopped gossiping the write: `atMs` if it never did, and null while it still does. */
  coldMs: number | null
}

/** The recording of one write or delete. */
export interface Spread {
  id: number
  key: string
  /** Null for a delete. */
  value: string | null
  writer: string
  settings: Settings
  /** The members that were running at the time. */
  members: number
  /** In order of time. The first is the writer's. */
  receipts: Receipt[]
  /** The packets that carry, name or acknowledge the write, and the polls and comparisons that look for it. */
  flights: Flight[]
  /** The packets that did not fit in `flights`. They still count in `bytes` and `copies`. */
  omitted: number
  bytes: number
  /** The part of `bytes` that was sent until the last member had the write. */
  bytesUntilAll: number
  /** The packets that carry the write in full. */
  copies: number
  /** Whether any of these packets also carries or names another record, whose bytes then count too. */
  isShared: boolean
  /** The time up to which the recording is complete. */
  recordedMs: number
  /** Whether all members have the write, and gossip about it has stopped. */
  isFinished: boolean
}

/** The latest undisturbed writes in one style. */
export interface StyleResult {
  settings: Settings
  members: number
  /** Whether a later write in this style is missing here, because it was disturbed or has not reached all members. */
  isEarlier: boolean
  /**
   * How long each write took to reach all members. The other fields describe the last of them.
   *
   * The page divides each by the gossip interval to show rounds, so an overloaded machine inflates that
   * figure.
   */
  durationsMs: number[]
  arrivalsMs: number[]
  valueBytes: number
  bytes: number
  bytesUntilAll: number
  copies: number
  /** If not, `bytes` and `copies` are lower bounds: the write is still gossiped, or was disturbed later. */
  isFinished: boolean
}

/** The children of a node in the Merkle tree. */
export const FANOUT = 16

/** A Merkle node that a session has compared. A `step` is the number of a packet in the session, from 1. */
export interface TreeNode {
  /** 0 for the root. */
  level: number
  index: number
  step: number
  /** The digest that each member sent for it. The other member compares it with its own, which it keeps. */
  requester?: string
  responder?: string
  /** Absent until a packet has revealed the result. */
  verdict?: { differs: boolean; step: number }
}

/** A packet of an anti-entropy session, with the sums of what its messages contain. */
export interface WalkPacket extends Pick<Flight, 'from' | 'to' | 'bytes' | 'isLost'> {
  /** The kinds of its messages, as in `metrics().messagesSent`. */
  kinds: string[]
  digests: number
  differing: number
  /** Null unless it has a list, which can be empty. */
  listed: number | null
  offered: number
  requested: number
  records: number
}

/** The recording of one anti-entropy session. */
export interface Walk {
  id: number
  requester: string
  responder: string
  packets: WalkPacket[]
  /** The packets that did not fit in `packets`. They still count in the other fields. */
  omitted: number
  nodes: TreeNode[]
  /** Each key that was sent, with the deepest compared node above it, and the member that got its newer version. */
  keys: { key: string; level: number; index: number; to: string; step: number }[]
  bytes: number
  /** The Merkle root that both members had afterwards. Absent while their roots differ. */
  equalRoot?: string
}

/** A change of one member: what the user did, a peer's first sight of a failure, or a recovery in all views. */
export interface Mark {
  at: number
  kind: Liveness | 'silenced' | 'killed' | 'split'
}

export interface Detection {
  member: string
  threshold: number
  /** The highest phi among the peers that monitor the member. Null while none does. */
  phi: [at: number, phi: number | null][]
  marks: Mark[]
  /** How many peers have each status for it. */
  views: Record<Liveness, number>
}

/** How phi rose for a silenced member, at the peer where it rose highest. */
export interface Rise {
  member: string
  jitterMs: number
  points: [sinceHeartbeatMs: number, phi: number][]
}

export interface Heartbeats {
  /** When a peer received a heartbeat of the member, and how long after the previous one. */
  intervals: [at: number, intervalMs: number][]
  /** The latest rises, of any member. */
  rises: Rise[]
}

/** One side of a partition, or the whole cluster, as one of its members sees it. */
export interface Side {
  viewer: string
  root: string
  /** How many of the side's members have this root. */
  agreeing: number
  members: number
  shares: [name: string, share: number][]
}

/** A key with its value on each side. Null means no value. */
export interface KeyRow {
  key: string
  values: (string | null)[]
  /** Whether the sides have different writes, even if their values are equal. */
  differs: boolean
}

export interface Repair {
  /** The keys that differed when the partition healed, and what all members have once their roots are equal. */
  differences: (KeyRow & { outcome?: string | null; lastWriter?: string })[]
  /** Distinct keys that have changed on any member since. */
  keysMoved: number
  keys: number
  /** The anti-entropy packets of all members. */
  repairBytes: number
  /** Everything that the members sent meanwhile. */
  allBytes: number
  /** The keys and values of one replica. */
  stateBytes: number
  /** Null until all roots are equal. */
  durationMs: number | null
}

export interface Traffic {
  /** One point per second. Rates are bytes per second and member. */
  history: { members: number; rate: number }[]
  /** The idle rate at each cluster size that was measured with the current settings. */
  idle: { members: number; rate: number }[]
}

export interface LogLine {
  at: number
  kind: Liveness | 'action'
  text: string
}

export interface StoryInfo {
  id: string
  title: string
  /** Two sentences about what to look at. */
  text: string
}

/** Everything that the page shows. Each field is one event of `GET /events`, which is sent when it changes. */
export interface View {
  stories: {
    all: StoryInfo[]
    /** `step` is null once the story has finished. A change of `cue` asks the page to open `panel`. */
    current: { id: string; step: string | null; panel: Panel; cue: number; isSlow: boolean } | null
  }
  settings: { values: Settings; options: object }
  cluster: {
    members: MemberView[]
    links: Link[]
    selected: string
    isSplit: boolean
    isRestarting: boolean
    /** The packets that the members' taps had no room for. */
    packetsMissed: number
  }
  gossip: { latest: Spread | null; byStyle: StyleResult[] }
  detection: Detection & Heartbeats
  partition: { isSplit: boolean; sides: Side[]; keys: KeyRow[]; repair: Repair | null }
  walk: Walk | null
  traffic: Traffic
  log: LogLine[]
}
