import { clearInterval, setInterval } from '../../../common/timers.ts'
import { Batcher } from './batcher.ts'
import type { SessionQuery } from './wire.ts'

/** The interval between the requests that a mass reconnect sends to each member. */
const BATCH_INTERVAL_MS = 10
/** How often polls check whether they can finish without the members that have not answered. */
const CHECK_INTERVAL_MS = 50

/** What is known of a member that owes an answer. */
export interface Silence {
  /** For how long the member has been blocked, suspected or unreachable. */
  unresponsiveMs: number
  /** For how long its answer is overdue, beyond the network's delay. Infinite if the member is suspected. */
  overdueMs: number
}

/** A query whether any of some members knows a session's ID or version. */
export interface Poll {
  namespace: string
  id: string
  members(): string[]
  maySkip(member: string, silence: Silence): boolean
}

export interface PollResult {
  /** The first member that knew the ID. */
  holder: string | undefined
  /** Without a holder: whether all members answered, or the others were skipped, or could not be skipped. */
  outcome: 'answered' | 'skipped' | 'failed'
}

export interface PollHost {
  /** Resolves with the IDs that a member knows, or with undefined if it is unreachable. Never rejects. */
  query(member: string, query: SessionQuery): Promise<string[] | undefined>
  silenceOf(member: string, waitedMs: number): Silence
}

interface PendingPoll extends Poll {
  silent: Set<string>
  resolve(result: PollResult): void
}

/** Runs the polls of all namespaces in batches, each with one request per member and one timer. */
export class Poller {
  readonly #host: PollHost
  readonly #batcher = new Batcher<PendingPoll>(BATCH_INTERVAL_MS, (polls) => this.#run(new Set(polls)))

  constructor(host: PollHost) {
    this.#host = host
  }

  /** Resolves when a member knows the ID, or when each has answered, is gone, has failed or may be skipped. */
  poll(poll: Poll): Promise<PollResult> {
    const chars = poll.namespace.length + poll.id.length
    return new Promise((resolve) => this.#batcher.add({ ...poll, silent: new Set(), resolve }, chars))
  }

  #run(polls: Set<PendingPoll>): void {
    const awaited = new Map<string, SessionQuery>()
    // Counting checks instead of reading the clock leaves out the stalls of this process.
    let waitedMs = 0
    const timer = setInterval(() => {
      waitedMs += CHECK_INTERVAL_MS
      const silences = new Map<string, Silence>()
      const silenceOf = (member: string): Silence =>
        silences.getOrInsertComputed(member, () => this.#host.silenceOf(member, waitedMs))
      for (const poll of polls) {
        const silent = poll.members().filter((member) => poll.silent.has(member))
        const needed = silent.filter((member) => !poll.maySkip(member, silenceOf(member)))
        if (silent.length === 0) finish(poll, 'answered')
        else if (!needed.some((member) => awaited.has(member)))
          finish(poll, needed.length > 0 ? 'failed' : 'skipped')
      }
    }, CHECK_INTERVAL_MS)
    const finish = (poll: PendingPoll, outcome: PollResult['outcome'], holder?: string): void => {
      poll.resolve({ outcome, holder })
      polls.delete(poll)
      if (polls.size === 0) clearInterval(timer)
    }
    for (const poll of polls) {
      poll.silent = new Set(poll.members())
      for (const member of poll.silent)
        awaited.getOrInsertComputed(member, () => []).push([poll.namespace, poll.id])
      if (poll.silent.size === 0) finish(poll, 'answered')
    }
    for (const [member, query] of awaited) {
      void this.#host.query(member, query).then((ids) => {
        awaited.delete(member)
        if (ids === undefined) return
        const known = new Set(ids)
        for (const poll of polls) {
          if (!poll.silent.delete(member)) continue
          if (known.has(poll.id)) finish(poll, 'answered', member)
          else if (poll.silent.size === 0) finish(poll, 'answered')
        }
      })
    }
  }
}
