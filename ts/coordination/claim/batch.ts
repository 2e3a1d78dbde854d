import { codeOf } from '../../common/errors.ts'
import { setImmediate } from '../../common/timers.ts'
import type { ClaimRequest, Verdict } from './claims.ts'

/** Maximum claim requests in one message. */
const REQUESTS_PER_MESSAGE_MAX = 256

interface QueuedRequest {
  request: ClaimRequest
  settle(answer: Promise<Verdict>): void
}

/** Requests for one member that have the same timeout. */
interface Batch {
  member: string
  timeoutMs: number
  requests: QueuedRequest[]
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
    const batch = this.#batches.getOrInsertComputed(key, () => ({ member, timeoutMs, requests: [] }))
    return new Promise((settle) => batch.requests.push({ request, settle }))
  }

  /** Sends all queued requests immediately. */
  flush(): void {
    for (const { member, timeoutMs, requests } of this.#batches.values()) {
      for (let from = 0; from < requests.length; from += REQUESTS_PER_MESSAGE_MAX) {
        this.#send(member, requests.slice(from, from + REQUESTS_PER_MESSAGE_MAX), timeoutMs)
      }
    }
    this.#batches.clear()
  }

  /** Sends requests in one message, and splits it in half if it exceeds `limits.valueBytesMax`. */
  #send(member: string, requests: readonly QueuedRequest[], timeoutMs: number): void {
    const request = requests.map((queued) => queued.request)
    const answers = this.#request(member, request, timeoutMs) as Promise<Verdict[]>
    const settleAll = (): void => {
      for (const [i, { settle }] of requests.entries()) settle(answers.then((all) => all[i] ?? 'later'))
    }
    answers.then(settleAll, (error) => {
      if (codeOf(error) !== 'ERR_HEARSAY_VALUE' || requests.length === 1) return settleAll()
      const half = requests.length >> 1
      for (const some of [requests.slice(0, half), requests.slice(half)]) this.#send(member, some, timeoutMs)
    })
  }
}
