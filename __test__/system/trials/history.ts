// What a run records: the calls of the members, and what was done to them. Times are milliseconds of one
// monotonic clock that all processes share.
import { readFileSync } from 'node:fs'
import type { Kind } from './plan.ts'
import type { Topology } from './topology.ts'

export const now = (): number => Number(process.hrtime.bigint() / 1_000n) / 1_000

export const NEVER = Number.POSITIVE_INFINITY

export interface Span {
  start: number
  end: number
}

export const overlap = (a: Span, b: Span): boolean => a.start <= b.end && b.start <= a.end

export const instant = (at: number): Span => ({ start: at, end: at })

/** The value of a key that `update` changes. `by` is the ID of the call that wrote it. */
export interface Numbered {
  n: number
  by: string
  token?: number | undefined
}

/**
 * A call of the library, or something that a member observed. Each checker describes the operations that it
 * reads.
 */
export interface Call extends Span {
  op: string
  id: string
  /** The ID of the process. */
  run: string
  /** `ok` or an error code. Undefined if the process exited first, and `end` is then the time of the exit. */
  result?: string | undefined
  message?: string
  mayHaveRun?: boolean | undefined
  key?: string
  value?: string | undefined
  values?: Record<string, string>
  ttlMs?: number | undefined
  found?: boolean
  tag?: string
  /** The IDs of the members that the caller considered live throughout the call. */
  sees?: string[]
  items?: string[]
  n?: number
  of?: number
  from?: string
  /** The ID of the member that a message or request is for. */
  to?: string
  token?: number
  began?: number
  done?: number
  untaggedMs?: number | undefined
  /** The value that each run of an update's function received. */
  saw?: (Numbered | null)[]
  answers?: Answer[]
  codes?: string[]
  counts?: Record<string, number>
  quiet?: boolean | undefined
}

/** `asked` and `run` are what the responder returned: the ID of the call and of its own process. */
export interface Answer {
  from?: string
  asked?: string | undefined
  run?: string | undefined
  code?: string | undefined
}

/** One process, from the call of `Cluster.start` to its exit. */
export interface Run extends Span {
  id: string
  slot: number
  /** The ID by which other members list this process. */
  memberId?: string
  /** Whether it runs the previous release beside members of this one. */
  isOlder?: boolean
  /** Whether its storage directory may be another than that of the slot's previous process. */
  hasOtherDisk?: boolean
  readyAt?: number
  /** When it was told to leave, or killed. */
  stoppedAt: number
  /** `finished` if it ran until the end of the test, `exited` if it exited by itself. */
  fate: 'left' | 'killed' | 'finished' | 'exited'
}

/**
 * A fault as it was injected. `reconfigure` is a rolling update that changes a limit, `operator` is manual
 * recovery, and `starved` a time in which the machine hardly ran a process. `unresolved` is the time from a
 * member's start until the DNS outage is over.
 */
export interface Injected extends Span {
  kind: Kind | 'reconfigure' | 'operator' | 'starved' | 'unresolved'
  slots: number[]
}

/** A time in which a process waited `ms` for a CPU. */
export interface Delay extends Span {
  ms: number
  /** The wait including the ordinary latency before each turn on a CPU. */
  queuedMs: number
  /** Whether it hardly ran at all, rather than slowly. */
  isPause: boolean
}

export interface Schedule {
  topology: Topology
  runs: Run[]
  faults: Injected[]
  /** From the first fault of each episode until the cluster had recovered. */
  episodes: Span[]
  /** From the time when the new cluster worked until the first fault. */
  calm: Span
  delays: Delay[]
}

export interface History extends Schedule {
  /** In the order of their start. */
  calls: Call[]
}

/** The calls in the journal of a process. */
export function readJournal(file: string, run: Run): Call[] {
  const calls = new Map<string, Call>()
  // A killed process may leave half a line.
  for (const line of readFileSync(file, 'utf8').split('\n').slice(0, -1)) {
    const call = JSON.parse(line) as Call
    calls.set(call.id, call.result === undefined ? { ...call, end: run.end } : call)
  }
  return [...calls.values()]
}

export function groupBy<T, K>(items: Iterable<T>, keyOf: (item: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>()
  for (const item of items) {
    const group = groups.get(keyOf(item))
    if (group === undefined) groups.set(keyOf(item), [item])
    else group.push(item)
  }
  return groups
}

export const callsOf = ({ calls }: History, ...ops: string[]): Call[] =>
  calls.filter(({ op }) => ops.includes(op))

export const successesOf = (history: History, ...ops: string[]): Call[] =>
  callsOf(history, ...ops).filter(({ result }) => result === 'ok')

/** When the application made its last calls. */
export const restedAt = ({ calm, episodes }: History): number =>
  Math.max(calm.end, ...episodes.map(({ end }) => end))
