/** Limits how many tasks run concurrently. Further tasks wait in a bounded FIFO queue. */
export class Semaphore {
  readonly #concurrency: number
  readonly #queueMax: number
  #running = 0
  readonly #queue = new Set<(isAcquired: boolean) => void>()
  /**
   * A long-lived iterator that yields the oldest queued task. A new iterator for each `release` would be
   * slow, because it must skip all deleted entries of the set.
   */
  readonly #queueIterator = this.#queue.values()

  /** By default `concurrency` is unlimited and `queueMax` equals `concurrency`. */
  constructor({
    concurrency = Number.POSITIVE_INFINITY,
    queueMax = concurrency,
  }: { concurrency?: number | undefined; queueMax?: number | undefined }) {
    this.#concurrency = concurrency
    this.#queueMax = queueMax
  }

  /** Maximum number of running and queued tasks; infinite without a `concurrency`. */
  get capacity(): number {
    return this.#concurrency + this.#queueMax
  }

  /** Whether a new task would start immediately. */
  get hasPermit(): boolean {
    return this.#running < this.#concurrency
  }

  /** Number of running and queued tasks. */
  get load(): number {
    return this.#running + this.#queue.size
  }

  /**
   * Takes a permit, synchronously if one is free. The result is false if the queue is full.
   * `onQueued` gets a function that removes the task from the queue, with the result false.
   */
  acquire(onQueued?: (leaveQueue: () => void) => void): boolean | Promise<boolean> {
    if (this.hasPermit) {
      this.#running++
      return true
    }
    if (this.#queue.size >= this.#queueMax) return false
    return new Promise((resolve) => {
      this.#queue.add(resolve)
      onQueued?.(() => {
        if (this.#queue.delete(resolve)) resolve(false)
      })
    })
  }

  /** Returns a permit. The first queued task gets it. */
  release(): void {
    const next = this.#queue.size === 0 ? undefined : this.#queueIterator.next().value
    if (next === undefined) {
      this.#running--
    } else {
      this.#queue.delete(next)
      next(true)
    }
  }
}
