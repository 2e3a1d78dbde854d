import { linkedAbortController } from '../../common/abort.ts'
import { attempt, codeOf } from '../../common/errors.ts'
import { DELAY_MAX_MS, sleep } from '../../common/timers.ts'
import type { Held } from '../lock.ts'
import { divide } from './divide.ts'
import {
  type Announcement,
  type Division,
  NO_PLAN,
  pack,
  type Records,
  rankOf,
  tenureId,
  unpack,
} from './records.ts'

/** Changes within this time share one plan. */
const PLAN_DELAY_MS = 1

/** What the planner needs of the worker on which it runs. */
export interface PlannerHost {
  readonly records: Records
  /** The seat of that worker. */
  readonly seat: string
  /** The last division that the worker has seen. */
  division(): Division
  /** Requests the lock of another worker's seat. */
  lockSeat(seat: string, timeoutMs: number, signal: AbortSignal): Promise<Held>
}

/** What the planner knows of a worker. */
interface Worker extends Announcement {
  accepts: ReadonlySet<string>
  /** An announcement proves nothing, because it outlasts the lease of a paused or partitioned worker. */
  status: 'unchecked' | 'seated' | 'gone'
  /** False also while a worker that keeps its seat is wrongly considered dead. */
  isAnnounced: boolean
}

/**
 * Divides the keys among the seated workers, for one term of the elected planner. It waits for the lock of each
 * seat, so the lock coordinator notifies it when a worker has stopped or its lease has expired.
 */
export class Planner {
  readonly #host: PlannerHost
  readonly #token: number
  readonly #workers = new Map<string, Worker>()
  /** Aborted when the term is over, or with the error that ends it. */
  readonly #term: AbortController
  readonly #unlink: () => void
  /** The last division of this term. */
  #written: Division | undefined
  #isPlanDue = false

  constructor(host: PlannerHost, { token, signal }: Held) {
    const { controller, unlink } = linkedAbortController(signal)
    this.#host = host
    this.#token = token
    this.#term = controller
    this.#unlink = unlink
  }

  /** Plans until the planner's signal is aborted. Rejects if a plan cannot be written. */
  async run(): Promise<void> {
    const { records, seat } = this.#host
    const { signal } = this.#term
    try {
      await records.announcements.follow(signal, (...change) => this.#onAnnouncement(...change))
    } catch (error) {
      const cause: unknown = signal.aborted ? signal.reason : error
      // A lost quorum is no failure of the task, and has a health problem of its own.
      if (codeOf(cause) !== 'ERR_HEARSAY_NO_QUORUM') throw cause
    } finally {
      this.#unlink()
      this.#term.abort()
      attempt(() => records.plans.set(seat, NO_PLAN))
    }
  }

  #onAnnouncement(seat: string, announcement: Announcement | undefined): void {
    const known = this.#workers.get(seat)
    if (announcement === undefined) {
      if (known?.status === 'gone') this.#workers.delete(seat)
      else if (known !== undefined) known.isAnnounced = false
      return
    }
    const { token, isSpare } = announcement
    const fields = { token, isSpare, ...this.#listOf(announcement), isAnnounced: true }
    if (known !== undefined && (known.status !== 'gone' || known.token === announcement.token)) {
      Object.assign(known, fields)
      this.#planSoon()
      return
    }
    // The planner's own seat has the planner's lease, and needs no check.
    const worker: Worker = { ...fields, status: seat === this.#host.seat ? 'seated' : 'unchecked' }
    this.#workers.set(seat, worker)
    if (worker.status === 'seated') this.#planSoon()
    else this.#inBackground(this.#watchSeat(seat, worker))
  }

  /** Decodes a worker's list. Equal lists, which are the rule, are kept only once. */
  #listOf({ keys }: Announcement): Pick<Worker, 'keys' | 'accepts'> {
    for (const other of this.#workers.values())
      if (other.keys === keys) return { keys: other.keys, accepts: other.accepts }
    return { keys, accepts: new Set(unpack(keys)) }
  }

  async #watchSeat(seat: string, worker: Worker): Promise<void> {
    const { signal } = this.#term
    let vacant: Held
    try {
      vacant = await this.#host.lockSeat(seat, 0, signal)
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
      worker.status = 'seated'
      this.#planSoon()
      vacant = await this.#waitUntilVacant(seat)
    }
    worker.status = 'gone'
    if (!worker.isAnnounced) this.#workers.delete(seat)
    this.#planSoon()
    await vacant.release()
  }

  async #waitUntilVacant(seat: string): Promise<Held> {
    for (;;) {
      try {
        return await this.#host.lockSeat(seat, DELAY_MAX_MS, this.#term.signal)
      } catch (error) {
        // A worker can run for longer than the longest timeout, which is 24 days.
        if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
      }
    }
  }

  #planSoon(): void {
    if (this.#isPlanDue) return
    this.#isPlanDue = true
    this.#inBackground(sleep(PLAN_DELAY_MS, { ref: false }).then(() => this.#plan()))
  }

  #plan(): void {
    this.#isPlanDue = false
    const workers = [...this.#workers]
    // A plan without an unchecked worker would move all its keys. The end of the check plans again.
    if (this.#term.signal.aborted || workers.some(([, { status }]) => status === 'unchecked')) return
    const previous = this.#written ?? this.#host.division()
    const seated = workers.filter(([, { status }]) => status === 'seated')
    const division = nextDivision(seated, previous)
    if (JSON.stringify(division) === JSON.stringify(this.#written)) return
    this.#host.records.plans.set(this.#host.seat, { token: this.#token, division })
    this.#written = division
  }

  /** Ends the term if `task` fails, so that another worker becomes the planner. */
  #inBackground(task: Promise<void>): void {
    task.catch((error: unknown) => this.#term.abort(error))
  }
}

/** Divides the keys among these workers. A spare worker gets only keys that no other kind of worker lists. */
export function nextDivision(
  workers: readonly [seat: string, worker: Pick<Worker, 'token' | 'accepts' | 'isSpare'>][],
  previous: Division,
): Division {
  const regularLists = [...new Set(workers.flatMap(([, { isSpare, accepts }]) => (isSpare ? [] : [accepts])))]
  const isLeftOver = (key: string): boolean => !regularLists.some((list) => list.has(key))
  const candidates = workers.map(([seat, { token, accepts, isSpare }]) => {
    const id = tenureId(seat, token)
    return {
      id,
      accepts: isSpare ? new Set([...accepts].filter(isLeftOver)) : accepts,
      previous: unpack(previous[id]),
      rank: rankOf(seat),
      isNew: previous[id] === undefined,
    }
  })
  const shares = divide(candidates)
  // Only a new worker takes a job's single key, so a worker stays out of the division until it has listed a key.
  return Object.fromEntries(
    candidates.flatMap(({ id, accepts, isNew }, index) =>
      isNew && accepts.size === 0 ? [] : [[id, pack(shares[index] ?? [])]],
    ),
  )
}
