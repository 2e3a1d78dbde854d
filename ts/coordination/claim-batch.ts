import { codeOf } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { setImmediate } from '../common/timers.js'
import type { ClaimRequest, Verdict } from './claim.js'

/** Maximum claim requests in one message. */
const BATCH_MAX = 256

interface Question {
  request: ClaimRequest
  settle(answer: Promise<Verdict>): void
}

/** Requests for one member that have the same timeout. */
interface Batch {
  member: string
  timeoutMs: number
  questions: Question[]
}

/**
 * Combines the claim requests of one event loop turn into one message per member, because applications may
 * claim thousands of keys concurrently.
 */
export class ClaimBatcher {
  readonly #request: (member: string, request: unknown, timeoutMs: number) => Promise<unknown>
  readonly #batches = new Map<string, Batch>()

  constructor(request: (member: string, request: unknown, timeoutMs: number) => Promise<unknown>) {
    this.#request = request
  }

  /** Sends a request at the end of this turn of the event loop. Rejects as `cluster.request` does. */
  request(member: string, request: ClaimRequest, timeoutMs: number): Promise<Verdict> {
    const key = `${timeoutMs} ${member}`
    if (this.#batches.size === 0) setImmediate(() => this.flush())
    const batch = getOrMake(this.#batches, key, () => ({ member, timeoutMs, questions: [] }))
    return new Promise((settle) => batch.questions.push({ request, settle }))
  }

  /** Sends all queued requests immediately. */
  flush(): void {
    for (const { member, timeoutMs, questions } of this.#batches.values()) {
      for (let from = 0; from < questions.length; from += BATCH_MAX) {
        this.#send(member, questions.slice(from, from + BATCH_MAX), timeoutMs)
      }
    }
    this.#batches.clear()
  }

  /** Sends requests in one message, and splits it in half if it exceeds `limits.valueBytesMax`. */
  #send(member: string, questions: readonly Question[], timeoutMs: number): void {
    const request = questions.map((question) => question.request)
    const answers = this.#request(member, request, timeoutMs) as Promise<Verdict[]>
    const settleAll = (): void => {
      for (const [i, { settle }] of questions.entries()) settle(answers.then((all) => all[i] ?? 'later'))
    }
    answers.then(settleAll, (error) => {
      if (codeOf(error) !== 'ERR_HEARSAY_VALUE' || questions.length === 1) return settleAll()
      const half = questions.length >> 1
      for (const some of [questions.slice(0, half), questions.slice(half)])
        this.#send(member, some, timeoutMs)
    })
  }
}
