import type { ChildProcess } from 'node:child_process'
// Import the whole module, because webpack replaces a `createRequire` that is imported by name.
import Module from 'node:module'
import cron, { type ScheduledTask } from 'node-cron'
import { attempt } from '../../common/errors.ts'

/** Length of the timestamp suffix that node-cron appends to a task's name, including the colon. */
const TIMESTAMP_LENGTH = ':2026-01-31T00:00:00.000Z'.length

/** Returns the task's name from the key of a run. */
export const taskNameOf = (key: string): string => key.slice(0, -TIMESTAMP_LENGTH)

/** Only a background task has a process. No event of the task reports every exit of that process. */
type Task = ScheduledTask & { forkProcess?: ChildProcess }

/** Why node-cron dropped a run: it did not start the run, or the task's process exited. */
export type DropReason = 'skipped' | 'exited'

/**
 * Detects the runs of background tasks that node-cron drops without calling `onComplete`. It does so if the
 * coordinator takes over 5 s to answer, and if the task's process exits.
 */
export class BackgroundRuns {
  /** The ES module and the CommonJS build of node-cron each have their own tasks. */
  readonly #builds: (typeof cron | undefined)[] = [
    cron,
    attempt(() => Module.createRequire(import.meta.url)('node-cron')),
  ]
  readonly #runs = new Map<string, { child: ChildProcess; dropped: AbortController }>()
  readonly #observed = new WeakSet<ChildProcess>()

  /**
   * Returns a signal that is aborted with a {@link DropReason} if node-cron drops the run, or undefined for
   * an inline task. Call it synchronously in `shouldRun`, so that no event is missed.
   */
  watch(key: string): AbortSignal | undefined {
    const task = this.#taskOf(key)
    const child = task?.forkProcess
    if (task === undefined || child === undefined) return undefined
    if (!this.#observed.has(child)) this.#observe(task, child)
    const dropped = new AbortController()
    this.#runs.set(key, { child, dropped })
    return dropped.signal
  }

  /** Stops watching a run that has completed. */
  forget(key: string): void {
    this.#runs.delete(key)
  }

  /** Returns undefined if several tasks share the key, because one can run while another is skipped. */
  #taskOf(key: string): Task | undefined {
    const name = taskNameOf(key)
    const date = new Date(key.slice(name.length + 1))
    const due = new Set<Task>()
    for (const build of this.#builds)
      for (const task of build?.getTasks().values() ?? [])
        if (task.name === name && task.getStatus() !== 'stopped' && task.match(date)) due.add(task)
    return due.size === 1 ? [...due][0] : undefined
  }

  #observe(task: Task, child: ChildProcess): void {
    this.#observed.add(child)
    const onSkipped = ({ date }: { date: Date }): void =>
      this.#drop(`${task.name}:${date.toISOString()}`, 'skipped')
    task.on('execution:skipped', onSkipped)
    child.once('exit', () => {
      task.off('execution:skipped', onSkipped)
      for (const [key, run] of this.#runs) if (run.child === child) this.#drop(key, 'exited')
    })
  }

  #drop(key: string, reason: DropReason): void {
    this.#runs.get(key)?.dropped.abort(reason)
    this.#runs.delete(key)
  }
}
