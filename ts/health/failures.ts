import { messageOf } from '../common/errors.js'
import { epochMs, performance } from '../common/timers.js'

/** Most names that are told apart for each kind. Beyond that, failures of the one that failed longest ago count under the empty name. */
const NAMES_MAX = 256
/** Longest text of an error that is kept, in characters. */
const TEXT_MAX = 200
/** The window that `recent` covers. */
const WINDOW_MS = 300_000
/** Minimum time between two samples of the counts, so that there are never more than 31. */
const SAMPLE_INTERVAL_MS = 10_000
/** From so many failures within that time on, a function fails again and again. A responder also throws to refuse a wrong request. */
const LEAST = { leader: 3, responder: 30 } as const

/** `leader`: the work of `lead`, by the name of the task. `responder`: by its topic. */
export type FailureKind = 'leader' | 'responder'

/** How often one function has failed. */
export interface Failure {
  readonly kind: FailureKind
  /** The task or the topic; empty for all that are no longer told apart. */
  readonly name: string
  readonly count: number
  /** When it failed last, in milliseconds since 1970. */
  readonly lastAt: number
  /** The message of its last error. */
  readonly lastError: string
}

/** Failures of one kind by name, in the order of the last ones. */
type ByName = Map<string, Failure>

const keyOf = ({ kind, name }: Failure): string => `${kind} ${name}`

/**
 * Counts errors thrown by leader tasks and responders. The cluster calls them again, so one that always fails would otherwise go unnoticed.
 */
export class Failures {
  readonly #names: Readonly<Record<FailureKind, ByName>> = { leader: new Map(), responder: new Map() }
  /** How often each had failed at earlier times, the oldest first. */
  readonly #before: { at: number; counts: ReadonlyMap<string, number> }[] = []

  /** Counts a failure. */
  record(kind: FailureKind, name: string, error: unknown): void {
    const names = this.#names[kind]
    add(names, { kind, name, count: 1, lastAt: epochMs(), lastError: messageOf(error).slice(0, TEXT_MAX) })
    if (names.size <= NAMES_MAX) return
    for (const [oldest, failure] of names) {
      if (oldest === '') continue
      names.delete(oldest)
      add(names, { ...failure, name: '' })
      return
    }
  }

  /** What has failed since the start, the one that failed last at the end. */
  all(): Failure[] {
    const { leader, responder } = this.#names
    return [...leader.values(), ...responder.values()].sort((a, b) => a.lastAt - b.lastAt)
  }

  /** How often each leader and responder has failed since the start. */
  byName(): Record<FailureKind, Record<string, number>> {
    // Names are the user's, so one may be `__proto__`, which an assignment would not add.
    const counts = (names: ByName): Record<string, number> =>
      Object.fromEntries([...names].map(([name, { count }]) => [name, count]))
    return { leader: counts(this.#names.leader), responder: counts(this.#names.responder) }
  }

  /**
   * What fails again and again, the latest failure first, each with the number of its failures within the last minutes. To be called every
   * {@link SAMPLE_INTERVAL_MS} at least, so that earlier counts are known.
   */
  recent(): (Failure & { lately: number })[] {
    const at = performance.now()
    const all = this.all()
    const last = this.#before.at(-1)
    if (last === undefined ? all.length > 0 : at - last.at >= SAMPLE_INTERVAL_MS)
      this.#before.push({ at, counts: new Map(all.map((one) => [keyOf(one), one.count])) })
    // The newest count from before the period, or the oldest one within it.
    while (this.#before.length > 1 && at - (this.#before[1]?.at ?? at) >= WINDOW_MS) this.#before.shift()
    const first = this.#before[0]
    const isOld = first !== undefined && at - first.at >= WINDOW_MS
    return all
      .map((one) => ({ ...one, lately: one.count - (isOld ? (first.counts.get(keyOf(one)) ?? 0) : 0) }))
      .filter(({ kind, lately }) => lately >= LEAST[kind])
      .reverse()
  }
}

function add(names: ByName, failure: Failure): void {
  const before = names.get(failure.name)
  names.delete(failure.name)
  const isNewer = before === undefined || failure.lastAt >= before.lastAt
  const last = isNewer ? failure : before
  names.set(failure.name, { ...last, count: (before?.count ?? 0) + failure.count })
}
