import { isRunning } from '../../addon/natives.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { performance } from '../../common/timers.ts'
import { internalsOf, type JobScheduler } from '../../internals.ts'
import { pollUntil } from './poll.ts'

/** Maximum number of runs that a shutdown waits for; older ones are forgotten. */
const TRACKED_RUNS_MAX = 65_536

/** The runs on this server that a shutdown waits for. */
export class ActiveRuns implements JobScheduler {
  /** The number of runs for which the choice of a server is pending. */
  undecided = 0
  readonly #cluster: object
  /** When each run started, by `performance.now()`. */
  readonly #running = new BoundedMap<string, number>(TRACKED_RUNS_MAX)

  constructor(cluster: object) {
    this.#cluster = cluster
  }

  add(key: string): void {
    this.#running.set(key, performance.now())
  }

  delete(key: string): void {
    this.#running.delete(key)
  }

  busySince(): number {
    return this.#running.oldest()?.[1] ?? Number.POSITIVE_INFINITY
  }

  /** Bound, because `shutdown` calls it without its object. */
  readonly drain = async (timeoutMs: number): Promise<void> => {
    const running = this.#running
    await pollUntil(() => running.size + this.undecided === 0 || !isRunning(this.#cluster), timeoutMs)
    if (running.size === 0 || !isRunning(this.#cluster)) return
    internalsOf(this.#cluster).log?.advise(
      { count: running.size, oldest: running.oldest()?.[0], timeoutMs },
      'the shutdown stopped waiting for scheduled jobs that are still running',
      'No other server repeats them. Raise `timeoutMs` of `shutdown`, and the grace period of the process.',
    )
  }
}
