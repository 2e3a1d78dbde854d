import { codeOf } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { setImmediate } from '../common/timers.js'
import type { ClaimRequest, Verdict } from './claim.js'

/** Questions in one request, at most. */
const BATCH_MAX = 256

interface Question {
  request: ClaimRequest
  settle(answer: Promise<Verdict>): void
}

/** Questions to one member that have the same time limit. */
interface Batch {
  member: string
  timeoutMs: number
  questions: Question[]
}

/**
 * Puts all questions about claims that one turn of the event loop has for a member into one request, as thousands of keys may be claimed at
 * once.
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

  /** Sends the questions that wait for the end of this turn. */
  flush(): void {
    for (const { member, timeoutMs, questions } of this.#batches.values()) {
      for (let from = 0; from < questions.length; from += BATCH_MAX) {
        this.#send(member, questions.slice(from, from + BATCH_MAX), timeoutMs)
      }
    }
    this.#batches.clear()
  }

  /** Asks in one request, or in several if `limits.valueBytesMax` is too small for that. */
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
