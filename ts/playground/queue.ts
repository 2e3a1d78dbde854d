import { HearsayError } from '../common/errors.ts'

/** Maximum actions that wait for earlier ones. Further actions are rejected. */
const WAITING_MAX = 16

interface Waiting<Kind> {
  kind: Kind
  /** Never rejects. */
  run(): Promise<void>
  skip(): void
}

/** Runs actions one at a time, in order. */
export class ActionQueue<Kind> {
  #waiting: Waiting<Kind>[] = []
  #draining: Promise<void> | undefined

  get isIdle(): boolean {
    return this.#draining === undefined
  }

  /**
   * Returns a promise that settles with the action, or resolves when it is skipped.
   *
   * @throws `ERR_HEARSAY_BUSY` if the queue is full.
   */
  add(kind: Kind, action: () => Promise<void>): Promise<void> {
    if (this.#waiting.length >= WAITING_MAX)
      throw new HearsayError('ERR_HEARSAY_BUSY', `${WAITING_MAX} actions are already waiting`)
    return new Promise((resolve, reject) => {
      const run = (): Promise<void> => Promise.resolve().then(action).then(resolve, reject)
      this.#waiting.push({ kind, run, skip: resolve })
      this.#draining ??= this.#drain()
    })
  }

  /** Skips the waiting actions, except those of the kinds in `kept`. */
  skipWaiting(kept: readonly Kind[] = []): void {
    for (const { kind, skip } of this.#waiting) if (!kept.includes(kind)) skip()
    this.#waiting = this.#waiting.filter(({ kind }) => kept.includes(kind))
  }

  /** Resolves once no action runs or waits. */
  async drained(): Promise<void> {
    await this.#draining
  }

  async #drain(): Promise<void> {
    for (let next = this.#waiting.shift(); next !== undefined; next = this.#waiting.shift()) await next.run()
    this.#draining = undefined
  }
}
