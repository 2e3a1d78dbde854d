import { seeded } from './seeded.ts'

/** A scheduled action. */
export interface Task {
  readonly at: number
  /** Breaks ties: tasks with the same time run in the order in which they were scheduled. */
  readonly order: number
  /** Set it to undefined to cancel the task. */
  act: (() => unknown) | undefined
}

const isBefore = (a: Task, b: Task): boolean => a.at < b.at || (a.at === b.at && a.order < b.order)

/**
 * The virtual clock, the task queue and the random numbers of one simulated history. The seed decides
 * everything that happens.
 */
export class Scheduler {
  /**
   * Virtual milliseconds. A task that blocks the event loop adds to this, and tasks that became due meanwhile
   * run late.
   */
  time = 0
  readonly random: () => number
  #scheduled = 0
  /** A binary heap with the earliest task first. */
  readonly #heap: Task[] = []

  constructor(seed: number) {
    this.random = seeded(seed)
  }

  upTo(most: number): number {
    return this.random() * most
  }

  between(least: number, most: number): number {
    return least + this.upTo(most - least)
  }

  /** An integer below `n`. */
  pick(n: number): number {
    return Math.floor(this.upTo(n))
  }

  choose<T>(among: readonly T[]): T {
    return among[this.pick(among.length)] as T
  }

  /** Schedules an action `ms` from now. */
  at(ms: number, act: () => unknown): Task {
    const task = { at: this.time + Math.max(0, ms), order: this.#scheduled++, act }
    const heap = this.#heap
    let i = heap.push(task) - 1
    while (i > 0) {
      const parent = (i - 1) >> 1
      if (!isBefore(task, heap[parent] as Task)) break
      heap[i] = heap[parent] as Task
      i = parent
    }
    heap[i] = task
    return task
  }

  /** Runs the tasks of the next `ms` milliseconds; without `ms`, runs until no task is left. */
  async run(ms?: number): Promise<void> {
    const end = this.time + (ms ?? Number.POSITIVE_INFINITY)
    while (this.#heap[0] !== undefined && this.#heap[0].at <= end) {
      const { at, act } = this.#pop()
      this.time = Math.max(this.time, at)
      const settled = this.settle(act?.())
      if (settled !== undefined) await settled
    }
    if (ms !== undefined) this.time = Math.max(this.time, end)
  }

  /**
   * Lets the promises that a task has resolved run, before the next task. It gets the task's return value.
   */
  protected settle(_result?: unknown): Promise<void> | undefined {
    return new Promise((resolve) => setImmediate(resolve))
  }

  #pop(): Task {
    const heap = this.#heap
    const first = heap[0] as Task
    const last = heap.pop() as Task
    if (heap.length === 0) return first
    let i = 0
    for (;;) {
      let child = 2 * i + 1
      if (child >= heap.length) break
      if (child + 1 < heap.length && isBefore(heap[child + 1] as Task, heap[child] as Task)) child++
      if (!isBefore(heap[child] as Task, last)) break
      heap[i] = heap[child] as Task
      i = child
    }
    heap[i] = last
    return first
  }
}
