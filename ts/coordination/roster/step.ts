import { Backoff } from '../../common/backoff.ts'
import { performance, sleep } from '../../common/timers.ts'

const RETRY_INITIAL_MS = 250
const RETRY_MAX_MS = 8_000
/** The window in which failures are counted, as for the other causes of `work-failing`. */
const FAILURE_WINDOW_MS = 300_000

/** How long an attempt has run, and how long its signal has been aborted. */
export interface RunningAttempt {
  readonly forMs: number
  readonly abortedForMs: number
}

/** One step of a roster's pending change. It is retried until it succeeds or is no longer due. */
export class RosterStep {
  readonly #work: (version: number, signal: AbortSignal) => Promise<void>
  readonly #onError: (error: unknown) => void
  #version: number | undefined
  #controller = new AbortController()
  /** Settles when the last run has. Runs never overlap. */
  #lastRun: Promise<void> = Promise.resolve()
  #failures: { at: number; error: unknown }[] = []
  #attempt: { startedAt: number; abortedAt?: number } | undefined

  constructor(
    work: (version: number, signal: AbortSignal) => Promise<void>,
    failed: (error: unknown) => void,
  ) {
    this.#work = work
    this.#onError = failed
  }

  /** The recent failures of the run that is due, oldest first. */
  get failures(): readonly { error: unknown }[] {
    return this.#failures
  }

  /** The attempt that has not settled yet, which can belong to an earlier version. */
  get running(): RunningAttempt | undefined {
    if (this.#attempt === undefined) return undefined
    const now = performance.now()
    const { startedAt, abortedAt = now } = this.#attempt
    return { forMs: now - startedAt, abortedForMs: now - abortedAt }
  }

  /** Sets the version of the change for which the step is due, if any, and aborts the run for any other. */
  setDue(version: number | undefined): void {
    if (version === this.#version) return
    this.#version = version
    this.#failures = []
    if (this.#attempt !== undefined) this.#attempt.abortedAt ??= performance.now()
    this.#controller.abort()
    if (version === undefined) return
    this.#controller = new AbortController()
    const { signal } = this.#controller
    this.#lastRun = this.#lastRun.then(() => this.#run(version, signal))
  }

  async #run(version: number, signal: AbortSignal): Promise<void> {
    const backoff = new Backoff(RETRY_INITIAL_MS, RETRY_MAX_MS)
    while (!signal.aborted) {
      this.#attempt = { startedAt: performance.now() }
      try {
        return await this.#work(version, signal)
      } catch (error) {
        if (signal.aborted) return
        const at = performance.now()
        this.#failures = [...this.#failures.filter((old) => at - old.at < FAILURE_WINDOW_MS), { at, error }]
        this.#onError(error)
      } finally {
        this.#attempt = undefined
      }
      await sleep(backoff.next(), { ref: false, signal }).catch(() => {})
    }
  }
}
