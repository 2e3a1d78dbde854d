// One member's part in `leadEach`. Everything runs as a task of `lead`:
//
// - Each worker leads a task of its own, its *seat*, and announces its list meanwhile. All locks of a member
//   share one lease, so a worker has its seat exactly while it can hold the locks of keys.
// - One seated worker is elected *planner*, and writes the division to the state.
// - Each key is the task `name/key`. Only its lock excludes a second worker, so a stale plan is harmless.
import { after, type Timer } from '../../common/timers.ts'
import type { State } from '../../state/state.ts'
import type { LeadHost, Leading, LeadOptions } from '../lead.ts'
import { type Held, LEAD_SPACE, type Locks } from '../lock.ts'
import { type FailureHost, keyFailureReporter } from './key-failures.ts'
import { Planner, type PlannerHost } from './planner.ts'
import {
  createSeat,
  type Division,
  digestOf,
  NO_PLAN,
  openRecords,
  type Plan,
  pack,
  type Records,
  tenureId,
  unpack,
} from './records.ts'

/** Late functions that settle within this time share one announcement. */
const ANNOUNCE_DELAY_MS = 1_000
/** A key that keeps failing starts at most this far apart, which also bounds the wait after a repair. */
const RETRY_MAX_MS = 16_000

/** How the task of a key differs from other tasks. */
export type KeyPolicy = Pick<LeadHost, 'failed' | 'retryMaxMs'>

/** What a worker needs of its cluster. */
export interface WorkerHost extends FailureHost {
  /** The name of this member. */
  member: string
  locks: Locks
  /** The internal namespace of announcements and plans. Its name also prefixes the locks of seats. */
  namespace: { name: string; state: State }
  lead(
    space: string,
    name: string,
    work: (held: Held) => unknown,
    options?: LeadOptions,
    policy?: KeyPolicy,
  ): Leading
}

/** The checked arguments of `leadEach`. `space` is the name of the user's namespace, or empty. */
export interface Job {
  space: string
  name: string
  work(key: string, held: Held): unknown
}

/** Leads the keys that the planner gives to this member. */
export class Worker {
  readonly #host: WorkerHost
  readonly #job: Job
  readonly #records: Records
  readonly #seat: string
  readonly #keyPolicy: KeyPolicy
  /** The namespace of the locks of the seats and the planner. */
  readonly #seatSpace: string
  /** This worker's list, by digest. */
  #list = new Map<string, string>()
  /** The fencing token of the seat, while this worker has it. */
  #seatToken: number | undefined
  /** The last division that this worker has seen. It outlasts its planner, and the next one starts from it. */
  #division: Division = {}
  /** The tasks of this worker's share, by key. */
  readonly #tasks = new Map<string, Leading>()
  /** The tasks that were told to stop, and whose functions have not settled yet, with their keys. */
  readonly #stopping = new Map<Promise<unknown>, string>()
  /** Those that have outlasted their seat. No lock excludes a second run here, so their keys are not announced. */
  #late = new Map<Promise<unknown>, string>()
  #announcing: Timer | undefined

  constructor(host: WorkerHost, job: Job) {
    this.#host = host
    this.#job = job
    this.#seat = createSeat(job.space, job.name, host.member)
    this.#keyPolicy = { failed: keyFailureReporter(host, job.name), retryMaxMs: RETRY_MAX_MS }
    this.#records = openRecords(host.namespace, job.space, job.name)
    this.#seatSpace = job.space === '' ? host.namespace.name : `${host.namespace.name}/${job.space}`
  }

  /** Takes the seat, and takes it again after each loss, until the result is stopped. */
  start(signal: AbortSignal | undefined): Pick<Leading, 'stop'> {
    const task = this.#seatTask(this.#seat)
    const seat = this.#host.lead(this.#seatSpace, task, (held) => this.#runSeat(held), { signal })
    const stop = async (): Promise<void> => {
      await seat.stop()
      await Promise.all(this.#stopping.keys())
    }
    return { stop }
  }

  /** The keys whose leases are valid, except those that are being handed over. */
  leadingKeys(): string[] {
    return [...this.#tasks].filter(([, task]) => task.leads).map(([key]) => key)
  }

  /** Replaces the list. If the state rejects the announcement, this throws and the old list stays. */
  setKeys(keys: readonly string[]): void {
    const list = new Map(keys.map((key) => [digestOf(key), key]))
    this.#announce(list)
    this.#list = list
    this.#runShare()
  }

  #seatTask(seat: string): string {
    return `${this.#job.name}/seat-${seat}`
  }

  #announce(list: ReadonlyMap<string, string>): void {
    const token = this.#seatToken
    if (token === undefined) return
    const late = new Set(this.#late.values())
    const keys = pack([...list].flatMap(([digest, key]) => (late.has(key) ? [] : digest)).sort())
    this.#records.announcements.set(this.#seat, { token, keys, ...(late.size > 0 ? { isSpare: true } : {}) })
  }

  /** Announces the list again, and retries while the state is full. */
  #announceSoon(): void {
    this.#announcing ??= after(ANNOUNCE_DELAY_MS, () => {
      this.#announcing = undefined
      try {
        this.#announce(this.#list)
      } catch {
        this.#announceSoon()
      }
    }).unref()
  }

  async #runSeat({ token, signal, release }: Held): Promise<void> {
    const { announcements, plans } = this.#records
    let planner: Leading | undefined
    this.#seatToken = token
    try {
      plans.set(this.#seat, NO_PLAN)
      this.#announce(this.#list)
      planner = this.#joinPlannerElection()
      await this.#followPlans(signal)
    } finally {
      this.#seatToken = undefined
      this.#runShare()
      this.#late = new Map(this.#stopping)
      announcements.delete(this.#seat)
      // The seat does not wait for the functions, or one that hangs would keep this worker from all other keys.
      await Promise.all([release(), planner?.stop()])
      plans.delete(this.#seat)
    }
  }

  #joinPlannerElection(): Leading {
    const { locks } = this.#host
    const host: PlannerHost = {
      records: this.#records,
      seat: this.#seat,
      division: () => this.#division,
      lockSeat: (seat, timeoutMs, signal) =>
        locks.acquire(LEAD_SPACE + this.#seatSpace, this.#seatTask(seat), { timeoutMs, signal }, true, false),
    }
    const task = `${this.#job.name}/planner`
    return this.#host.lead(this.#seatSpace, task, (held) => new Planner(host, held).run())
  }

  #followPlans(signal: AbortSignal): Promise<void> {
    const visible = new Map<string, Plan>()
    return this.#records.plans.follow(signal, (seat, plan) => {
      if (plan === undefined || plan.token === NO_PLAN.token) visible.delete(seat)
      else visible.set(seat, plan)
      const [newest] = [...visible.values()].sort((a, b) => b.token - a.token)
      if (newest === undefined || newest.division === this.#division) return
      this.#division = newest.division
      this.#runShare()
    })
  }

  /** Starts and stops tasks, so that they match this worker's share. Without a seat, the share is empty. */
  #runShare(): void {
    const token = this.#seatToken
    const digests = token === undefined ? [] : unpack(this.#division[tenureId(this.#seat, token)])
    const share = new Set(digests.flatMap((digest) => this.#list.get(digest) ?? []))
    const { space, name, work } = this.#job
    for (const key of share) {
      if (this.#tasks.has(key)) continue
      const run = (held: Held): unknown => work(key, held)
      this.#tasks.set(key, this.#host.lead(space, `${name}/${key}`, run, undefined, this.#keyPolicy))
    }
    const obsolete = [...this.#tasks].filter(([key]) => !share.has(key))
    for (const [key] of obsolete) this.#tasks.delete(key)
    // This comes last, because the application's abort listeners may call `setKeys`.
    for (const [key, task] of obsolete) {
      const stopped: Promise<unknown> = task.stop().then(() => {
        this.#stopping.delete(stopped)
        if (this.#late.delete(stopped) && this.#seatToken !== undefined) this.#announceSoon()
      })
      this.#stopping.set(stopped, key)
    }
  }
}
