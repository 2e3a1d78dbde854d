// What each member does: it claims the same jobs as all others, and offers to lead the same keys.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster, Held } from '../../../ts/index.ts'

/** All members claim the same job, which changes at this interval. */
const JOB_INTERVAL_MS = 500
const WORK_INTERVAL_MS = 1_000

/** What a member has done. Times are those of `Date.now()`. */
export interface Log {
  /** When each call of `claim` was decided. */
  decisions: number[]
  /** The jobs that the member has won, by the time at which they were due. */
  wins: number[]
  /** The steps of work under a valid lease: the key, the fencing token, and a time before and after the check. */
  steps: [key: string, token: number, before: number, after: number][]
}

export class Workload {
  readonly log: Log = { decisions: [], wins: [], steps: [] }
  readonly #cluster: Cluster
  readonly #stopping = new AbortController()

  constructor(cluster: Cluster, keys: string[]) {
    this.#cluster = cluster
    cluster.leadEach('orders', keys, (key, held) => this.#work(key, held))
    void this.#claimJobs()
  }

  stop(): void {
    this.#stopping.abort()
  }

  async #claimJobs(): Promise<void> {
    const { signal } = this.#stopping
    while (!signal.aborted) {
      const job = Math.floor(Date.now() / JOB_INTERVAL_MS) * JOB_INTERVAL_MS
      const hasWon = await this.#cluster.claim(`job ${job}`, { signal }).catch(() => undefined)
      if (hasWon !== undefined) this.log.decisions.push(Date.now())
      if (hasWon) this.log.wins.push(job)
      await sleep(JOB_INTERVAL_MS - (Date.now() % JOB_INTERVAL_MS))
    }
  }

  async #work(key: string, held: Held): Promise<void> {
    while (!held.signal.aborted) {
      const before = Date.now()
      if (held.valid) this.log.steps.push([key, held.token, before, Date.now()])
      // A full member keeps working without its checkpoints.
      try {
        this.#cluster.state.set(`checkpoint/${key}`, before, { lock: held })
      } catch {}
      await sleep(WORK_INTERVAL_MS, undefined, { signal: held.signal }).catch(() => {})
    }
  }
}
