import { type Count, type CounterOp, type CountRequest, mergeKnown } from './counts.ts'

/** The count of a key's former owner. The requests that have waited for it use it one after the other. */
export class InheritedCount {
  #count: Count | undefined

  constructor(count: Count | undefined) {
    this.#count = count
  }

  mergeInto(request: CountRequest): CountRequest {
    return this.#count === undefined ? request : { ...request, known: mergeKnown(request, this.#count) }
  }

  /** Keeps the next request from undoing a reset or a refund by this one. */
  recordUse(act: CounterOp): void {
    if (act === 'reset') this.#count = undefined
    else if (this.#count !== undefined) this.#count = { ...this.#count, isCopy: true }
  }
}
