import type { Outcome } from '../common/latencies.ts'
import type { LogLevel } from '../common/log.ts'
import type { Telemetry } from '../common/telemetry.ts'
import { performance } from '../common/timers.ts'
import { isInternal } from '../common/tracing.ts'

/**
 * Maximum leader election tasks with their own metric series. Further tasks are summed under the empty name.
 */
const TASK_SERIES_MAX = 256

/** Why a leader stepped down. */
export type StepDown = 'returned' | 'threw' | 'stopped' | 'tags-changed' | 'leaving' | 'lock-lost'

/** What the observer needs to know of a held lock. */
interface LockDescription {
  readonly key: string
  readonly namespace?: string
  readonly leads: boolean
}

/** @internal What {@link LockObserver} needs of its cluster. */
export interface ObserverHost {
  telemetry: Telemetry
  log(level: LogLevel, fields: object, message: string): void
  /** The locks that this member holds. */
  held(): readonly LockDescription[]
}

/** Records the elections and step-downs of one `lead` call. */
export interface Candidacy {
  elected(token: number): void
  /** Does nothing unless this member was elected and has not stepped down since. */
  steppedDown(reason: StepDown): void
  /** Removes the candidacy from the metrics. */
  end(): void
}

/** The lock and leader election metrics in `cluster.metrics()`. */
export interface LockMetrics {
  /**
   * Locks currently `held` (excluding leadership), `lock` calls that are `waiting`, and locks `lost` so far
   * (including leadership).
   */
  locks: { held: number; waiting: number; lost: number }
  /**
   * For each task that this member is a candidate for: 1 while it leads, otherwise 0.
   *
   * In a namespace the key is `namespace/task`. Tasks beyond the first 256 are summed under the empty name.
   */
  leaders: Record<string, number>
}

/** @internal Reports locks and leader elections to the log, the metrics and tracing. */
export class LockObserver {
  readonly #host: ObserverHost
  readonly #candidates = new Set<{ task: string; leads(): boolean }>()
  #waitingCount = 0
  #lostCount = 0

  constructor(host: ObserverHost) {
    this.#host = host
  }

  /** Counts, times and traces the wait for a lock. `space` is the name of the namespace, or empty. */
  wait<T>(space: string, acquire: () => Promise<T>): Promise<T> {
    if (isInternal(space)) return acquire()
    return this.#host.telemetry.trace('lock', space, () => this.#timeLockWait(space, acquire))
  }

  async #timeLockWait<T>(space: string, acquire: () => Promise<T>): Promise<T> {
    const since = performance.now()
    let outcome: Outcome = 'error'
    this.#waitingCount++
    try {
      const held = await acquire()
      outcome = 'ok'
      return held
    } finally {
      this.#waitingCount--
      this.#host.telemetry.lockWaits.record(space, outcome, since)
    }
  }

  /** Counts and logs a lock whose lease expired while this member held it. */
  lost(lock: LockDescription): void {
    this.#lostCount++
    this.#host.log('warn', lock, 'lock lost')
  }

  /** Registers this member as a candidate for a task. `leads` returns whether it currently leads. */
  candidate(space: string, name: string, leads: () => boolean): Candidacy {
    const candidate = { task: space === '' ? name : `${space}/${name}`, leads }
    const named = space === '' ? { task: name } : { task: name, namespace: space }
    let term: { token: number; since: number } | undefined
    this.#candidates.add(candidate)
    return {
      elected: (token) => {
        term = { token, since: performance.now() }
        this.#host.log('info', { ...named, token }, 'elected leader')
      },
      steppedDown: (reason) => {
        if (term === undefined) return
        const fields = {
          ...named,
          token: term.token,
          reason,
          ledMs: Math.round(performance.now() - term.since),
        }
        term = undefined
        this.#host.log('info', fields, 'stepped down as leader')
      },
      end: () => void this.#candidates.delete(candidate),
    }
  }

  metrics(): LockMetrics {
    const leaders = new Map<string, number>()
    for (const { task, leads } of this.#candidates) {
      const name = leaders.has(task) || leaders.size < TASK_SERIES_MAX ? task : ''
      leaders.set(name, (leaders.get(name) ?? 0) + Number(leads()))
    }
    const held = this.#host.held().filter(({ leads, namespace }) => !leads && !isInternal(namespace)).length
    return {
      locks: { held, waiting: this.#waitingCount, lost: this.#lostCount },
      leaders: Object.fromEntries(leaders),
    }
  }
}
