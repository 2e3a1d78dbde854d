/** Exponential backoff without jitter: each delay is twice the previous one, up to `maxMs`. */
export class Backoff {
  readonly #initialMs: number
  readonly #maxMs: number
  #delayMs: number

  constructor(initialMs: number, maxMs: number = Number.POSITIVE_INFINITY) {
    this.#initialMs = initialMs
    this.#maxMs = maxMs
    this.#delayMs = initialMs
  }

  /** The delay that {@link next} will return, in milliseconds. */
  get delayMs(): number {
    return this.#delayMs
  }

  /** Returns the current delay in milliseconds, and doubles it for the next call. */
  next(): number {
    const delayMs = this.#delayMs
    this.#delayMs = Math.min(2 * delayMs, this.#maxMs)
    return delayMs
  }

  /** Returns to the initial delay. */
  reset(): void {
    this.#delayMs = this.#initialMs
  }
}
