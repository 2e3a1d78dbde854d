import { HearsayError } from '../../common/errors.ts'

/**
 * Maximum keys in all lists of one member. The last worker runs them all, and each takes one of its 65,536 lock
 * requests. The rest is left for seats and for the application's own locks.
 */
const MEMBER_KEYS_MAX = 60_000

/** Limits the keys that the workers of one member list together. */
export class KeyBudget {
  readonly #counts = new Map<object, number>()
  #total = 0

  /** Throws `ERR_HEARSAY_ARGUMENT` if a list of `count` keys cannot replace that of `worker`. */
  check(worker: object, count: number): void {
    const others = this.#total - (this.#counts.get(worker) ?? 0)
    if (others + count <= MEMBER_KEYS_MAX) return
    const limit = `all leadEach lists of a member can have ${MEMBER_KEYS_MAX} keys together`
    const remedy = 'hash your items into fewer partitions, or run some jobs on other members'
    const message = `${limit}, but this list adds ${count} to ${others}: ${remedy}`
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', message)
  }

  /** Records that `worker` lists `count` keys. */
  set(worker: object, count: number): void {
    this.#total += count - (this.#counts.get(worker) ?? 0)
    if (count > 0) this.#counts.set(worker, count)
    else this.#counts.delete(worker)
  }
}
