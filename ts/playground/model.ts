// What the playground's server and its page exchange. Both load this file, so it imports nothing.

/** Maximum members, including stopped ones. */
export const MEMBERS_MAX = 32
/** Maximum distinct keys that the user can write until the members restart. */
export const KEYS_MAX = 32
export const KEY_LENGTH_MAX = 64
export const VALUE_LENGTH_MAX = 256
/** The keys that give the state a realistic size. The page lists them as one row. */
export const SAMPLE = { prefix: 'sample/', keys: 1_000 } as const

/** The gossip modes. `tree` is hearsay's default, and `push-pull` is the same mode with random peers. */
export const MODES = ['tree', 'push-pull', 'push', 'pull', 'pull-only'] as const
export type Mode = (typeof MODES)[number]

export const PHI_MODELS = ['normal', 'exponential', 'pekko'] as const

/** The settings that select the algorithms. */
export interface Algorithms {
  mode: Mode
  fanout: number
  model: (typeof PHI_MODELS)[number]
  threshold: number
  heartbeatMs: number
  /** Whether a member is declared dead soon after the threshold, or only after probes and `patienceMs`. */
  verdict: 'patient' | 'prompt'
}

export interface Settings extends Algorithms {
  intervalMs: number
  delayMs: number
  lossPercent: number
}

export const RANGES = {
  fanout: [1, 16],
  threshold: [1, 16],
  heartbeatMs: [100, 5_000],
  intervalMs: [50, 5_000],
  delayMs: [0, 1_000],
  lossPercent: [0, 90],
} as const

export const PRESETS: Readonly<Record<'defaults' | 'textbook', Algorithms & Partial<Settings>>> = {
  defaults: {
    mode: 'tree',
    fanout: 3,
    model: 'normal',
    threshold: 8,
    heartbeatMs: 2_000,
    verdict: 'patient',
  },
  textbook: {
    mode: 'push-pull',
    fanout: 3,
    model: 'exponential',
    threshold: 8,
    heartbeatMs: 250,
    verdict: 'prompt',
    // The papers assume that an exchange completes within its round.
    intervalMs: 400,
    delayMs: 20,
  },
}

export type Panel = 'gossip' | 'detection' | 'partition' | 'traffic'

export type MemberAction = 'select' | 'silence' | 'resume' | 'kill' | 'leave' | 'restart'

/** The body of `POST /actions`. A member is identified by its name. */
export type Action =
  | { type: MemberAction; member: string }
  | { type: 'write'; member: string; key: string; value: string }
  | { type: 'delete'; member: string; key: string }
  | { type: 'configure'; settings: Partial<Settings> }
  | { type: 'story'; id: string }
  | { type: 'add' | 'split' | 'heal' | 'fill' | 'reset' }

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
  /** How long that write took to reach it. Null if it has not, or if the member started later. */
  arrivalMs: number | null
}

/** Two members that exchange heartbeats. It is overdue if either has a phi above the threshold for the other. */
export type Link = [a: string, b: string, isOverdue: boolean]

/** One write or delete, and how it spread. */
export interface Spread {
  key: string
  /** Null for a delete. */
  value: string | null
  writer: string
  mode: Mode
  delayMs: number
  /** The members that were running at the time. */
  members: number
  /** When each member received it, in ascending order. The first is the writer's 0. */
  arrivalsMs: number[]
  /** `unknown` if another write or a fault mixed its traffic in. */
  cost: { bytes: number; copies: number; repeats: number } | 'measuring' | 'unknown'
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
  /** Anti-entropy messages of all members. */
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
    current: { id: string; step: string | null; panel: Panel; cue: number } | null
  }
  settings: { values: Settings; options: object }
  cluster: { members: MemberView[]; links: Link[]; selected: string; isSplit: boolean; isRestarting: boolean }
  gossip: { latest: Spread | null; byMode: Spread[] }
  detection: Detection
  partition: { isSplit: boolean; sides: Side[]; keys: KeyRow[]; repair: Repair | null }
  traffic: Traffic
  log: LogLine[]
}
