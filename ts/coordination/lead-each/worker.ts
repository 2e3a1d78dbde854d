// One member's part in `leadEach`. Everything runs as a task of `lead`:
//
// - Each worker leads a task of its own, its *seat*, and announces its list meanwhile. All locks of a member
//   share one lease, so a worker has its seat exactly while it can hold the locks of keys.
// - One seated worker is elected *planner*, and writes the division to the state.
// - Each key is the task `name/key`. Only its lock excludes a second worker, so a stale plan is harmless.
import { randomUUID } from 'node:crypto'
import type { State } from '../../state/state.js'
import type { Leading, LeadOptions } from '../lead.js'
import { type Held, LEAD_SPACE, type Locks } from '../lock.js'
import { Planner, type PlannerHost } from './planner.js'
import {
  type Division,
  digestOf,
  NO_PLAN,
  openRecords,
  type Plan,
  pack,
  type Records,
  tenureId,
  unpack,
} from './records.js'

/** What a worker needs of its cluster. */
export interface WorkerHost {
  locks: Locks
  /** The internal namespace of announcements and plans. Its name also prefixes the locks of seats. */
  namespace: { name: string; state: State }
  lead(space: string, name: string, work: (held: Held) => unknown, options?: LeadOptions): Leading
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
  readonly #seat = randomUUID()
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
  /** The tasks that were told to stop, and whose functions have not settled yet. */
  readonly #stopping = new Set<Promise<unknown>>()

  constructor(host: WorkerHost, job: Job) {
    this.#host = host
    this.#job = job
    this.#records = openRecords(host.namespace, job.space, job.name)
    this.#seatSpace = job.space === '' ? host.namespace.name : `${host.namespace.name}/${job.space}`
  }

  /** Takes the seat, and takes it again after each loss, until the result is stopped. */
  start(signal: AbortSignal | undefined): Leading {
    const task = this.#seatTask(this.#seat)
    return this.#host.lead(this.#seatSpace, task, (held) => this.#runSeat(held), { signal })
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
    if (token !== undefined)
      this.#records.announcements.set(this.#seat, { token, keys: pack([...list.keys()].sort()) })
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
      announcements.delete(this.#seat)
      // Free the seat first, so that each key's successor already waits when its function returns.
      await Promise.all([release(), planner?.stop(), ...this.#stopping])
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
      this.#tasks.set(key, this.#host.lead(space, `${name}/${key}`, run))
    }
    const obsolete = [...this.#tasks].filter(([key]) => !share.has(key))
    for (const [key] of obsolete) this.#tasks.delete(key)
    // This comes last, because the application's abort listeners may call `setKeys`.
    for (const [, task] of obsolete) {
      const stopped: Promise<unknown> = task.stop().then(() => this.#stopping.delete(stopped))
      this.#stopping.add(stopped)
    }
  }
}
