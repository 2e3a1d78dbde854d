import { messageOf } from '../common/errors.ts'
import { epochMs, performance } from '../common/timers.ts'

/**
 * Maximum leader tasks, and maximum responder topics, whose failures are counted separately. Beyond that, the
 * count of the one that failed least recently is merged into an entry with an empty name.
 */
const TRACKED_CALLBACKS_MAX = 256
/** Error messages are truncated to this many characters. */
const ERROR_LENGTH_MAX = 200
/** The time window in which failures count toward `UNHEALTHY_THRESHOLD`. */
const FAILURE_WINDOW_MS = 300_000
/** Minimum time between two snapshots of the failure counts, which limits the history to 31 snapshots. */
const SNAPSHOT_INTERVAL_MS = 10_000
/**
 * Failures within `FAILURE_WINDOW_MS` at which a callback is reported as a health problem. The threshold is
 * higher for responders, because they also throw to reject invalid requests.
 */
const UNHEALTHY_THRESHOLD = { leader: 3, responder: 30 } as const

/**
 * The kind of callback: a task of `lead`, identified by its name, or a responder, identified by its topic.
 */
export type FailureKind = 'leader' | 'responder'

/** The failure count of one callback. */
export interface Failure {
  readonly kind: FailureKind
  /**
   * The name of the task or topic. It is empty for the entry that sums up callbacks beyond
   * `TRACKED_CALLBACKS_MAX`.
   */
  readonly name: string
  readonly count: number
  /** Time of the last failure, in milliseconds since the Unix epoch. */
  readonly lastAt: number
  /** The message of its last error. */
  readonly lastError: string
}

/** Failures of one kind by name, least recently failed first. */
type FailuresByName = Map<string, Failure>

const keyOf = ({ kind, name }: Failure): string => `${kind} ${name}`

/**
 * Counts errors thrown by leader tasks and responders. The cluster keeps calling a callback that throws, so
 * one that always fails would otherwise go unnoticed.
 */
export class Failures {
  readonly #failuresByKind: Readonly<Record<FailureKind, FailuresByName>> = {
    leader: new Map(),
    responder: new Map(),
  }
  /**
   * Earlier snapshots of the failure counts, oldest first, from which the counts within `FAILURE_WINDOW_MS`
   * are derived.
   */
  readonly #snapshots: { at: number; counts: ReadonlyMap<string, number> }[] = []

  /** Counts a failure. */
  record(kind: FailureKind, name: string, error: unknown): void {
    const names = this.#failuresByKind[kind]
    addFailure(names, {
      kind,
      name,
      count: 1,
      lastAt: epochMs(),
      lastError: messageOf(error).slice(0, ERROR_LENGTH_MAX),
    })
    if (names.size <= TRACKED_CALLBACKS_MAX) return
    for (const [oldest, failure] of names) {
      if (oldest === '') continue
      names.delete(oldest)
      addFailure(names, { ...failure, name: '' })
      return
    }
  }

  /** All callbacks that have failed since the start, least recently failed first. */
  all(): Failure[] {
    const { leader, responder } = this.#failuresByKind
    return [...leader.values(), ...responder.values()].sort((a, b) => a.lastAt - b.lastAt)
  }

  /** How often each leader and responder has failed since the start. */
  byName(): Record<FailureKind, Record<string, number>> {
    // Use `Object.fromEntries`, because a user's name may be `__proto__`, which an assignment would not add.
    const counts = (names: FailuresByName): Record<string, number> =>
      Object.fromEntries([...names].map(([name, { count }]) => [name, count]))
    return { leader: counts(this.#failuresByKind.leader), responder: counts(this.#failuresByKind.responder) }
  }

  /**
   * Returns the callbacks that fail repeatedly, most recent first, each with its failures within
   * `FAILURE_WINDOW_MS`. Call this at least every {@link SNAPSHOT_INTERVAL_MS}, because it also takes the
   * snapshots of the counts.
   */
  recent(): (Failure & { recentCount: number })[] {
    const at = performance.now()
    const all = this.all()
    const last = this.#snapshots.at(-1)
    if (last === undefined ? all.length > 0 : at - last.at >= SNAPSHOT_INTERVAL_MS)
      this.#snapshots.push({ at, counts: new Map(all.map((one) => [keyOf(one), one.count])) })
    // Subtract the counts of the newest snapshot from before the window. Without one, all failures count as
    // recent.
    while (this.#snapshots.length > 1 && at - (this.#snapshots[1]?.at ?? at) >= FAILURE_WINDOW_MS)
      this.#snapshots.shift()
    const first = this.#snapshots[0]
    const isOld = first !== undefined && at - first.at >= FAILURE_WINDOW_MS
    return all
      .map((one) => ({ ...one, recentCount: one.count - (isOld ? (first.counts.get(keyOf(one)) ?? 0) : 0) }))
      .filter(({ kind, recentCount }) => recentCount >= UNHEALTHY_THRESHOLD[kind])
      .reverse()
  }
}

function addFailure(names: FailuresByName, failure: Failure): void {
  const before = names.get(failure.name)
  names.delete(failure.name)
  const isNewer = before === undefined || failure.lastAt >= before.lastAt
  const last = isNewer ? failure : before
  names.set(failure.name, { ...last, count: (before?.count ?? 0) + failure.count })
}
