import { codeOf } from '../../common/errors.ts'
import { reasonOf } from '../../common/reasons.ts'
import { performance, sleep } from '../../common/timers.ts'
import type { Held } from '../../coordination/lock.ts'
import type { Namespace } from '../../namespace.ts'
import { taskNameOf } from './background-runs.ts'
import { POLL_INTERVAL_MS } from './poll.ts'

/** The locks with which `noOverlap` keeps the runs of one task apart. */
export class TaskLocks {
  readonly #space: Pick<Namespace, 'lock'>
  readonly #timeoutMs: number
  /** The locks of the runs on this server, by task name and scheduled time. */
  readonly #held = new Map<string, Held>()

  constructor(space: Pick<Namespace, 'lock'>, timeoutMs: number) {
    this.#space = space
    this.#timeoutMs = timeoutMs
  }

  /** Acquires a task's lock. Returns false if an earlier run still holds it. */
  async acquire(key: string, signal: AbortSignal | undefined): Promise<boolean> {
    const task = taskNameOf(key)
    const deadline = performance.now() + this.#timeoutMs
    for (; ; await sleep(POLL_INTERVAL_MS)) {
      signal?.throwIfAborted()
      try {
        this.#held.set(key, await this.#space.lock(task, { timeoutMs: 0 }))
        return true
      } catch (error) {
        if (reasonOf(error)?.is === 'lock-held') return false
        // No holder is known before the first lock or during a failover, and no other server takes this run.
        const isTransient = ['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_NO_QUORUM'].includes(codeOf(error))
        if (!isTransient || performance.now() >= deadline) throw error
      }
    }
  }

  /** Releases the lock of a run, if it has one. */
  release(key: string): Promise<void> | undefined {
    const held = this.#held.get(key)
    this.#held.delete(key)
    return held?.release()
  }
}
