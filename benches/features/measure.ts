import { readFileSync } from 'node:fs'
import { quantile } from '../processes.mjs'

/** One way to do a task. `run` does it once. */
export interface Contender {
  run(): unknown
  /** Restores what `run` has used up. It is not measured. */
  prepare?(): unknown
}

/** A task that hearsay and a baseline both do, at some size. */
export interface Task {
  title: string
  baseline: string
  /** The small size. The task also runs at ten times this size. */
  size: number
  /** Returns hearsay's contender and that of the baseline. `resources` closes what they use. */
  open(size: number, resources: Resources): Promise<[Contender, Contender]>
}

/** What a task has started. */
export class Resources {
  /** The process IDs of the servers whose CPU time counts too. */
  readonly serverPids: number[] = []
  readonly #closers: (() => unknown)[] = []

  /** Returns `resource`, and closes it after the task. */
  add<T>(resource: T, close: (resource: T) => unknown): T {
    this.#closers.unshift(() => close(resource))
    return resource
  }

  async close(): Promise<void> {
    for (const close of this.#closers) await close()
  }
}

/** The cost of one run, in milliseconds. */
export interface Cost {
  /** CPU time of this process and of the task's servers. */
  cpuMs: number
  /** CPU time of the event loop in its longest turn. */
  blockMs: number
}

const ROUNDS = 5

/** The CPU time of a thread, from the first field of its scheduler statistics. Linux only. */
const threadCpuMs = (directory: string): number =>
  Number.parseInt(readFileSync(`${directory}/schedstat`, 'latin1'), 10) / 1e6

function totalCpuMs(serverPids: number[]): number {
  const { user, system } = process.cpuUsage()
  return serverPids.reduce((sum, pid) => sum + threadCpuMs(`/proc/${pid}`), (user + system) / 1_000)
}

async function costOf({ run, prepare }: Contender, { serverPids }: Resources): Promise<Cost> {
  await prepare?.()
  const startMs = totalCpuMs(serverPids)
  let [blockMs, sampledMs] = [0, threadCpuMs('/proc/thread-self')]
  const sample = (): void => {
    const nowMs = threadCpuMs('/proc/thread-self')
    blockMs = Math.max(blockMs, nowMs - sampledMs)
    sampledMs = nowMs
  }
  const sampler = setInterval(sample, 1)
  await run()
  clearInterval(sampler)
  const cpuMs = totalCpuMs(serverPids) - startMs
  sample()
  return { cpuMs, blockMs }
}

/** Runs both contenders by turns, and returns the median costs of each. The first round only warms up. */
export async function measure(task: Task, size: number): Promise<[Cost, Cost]> {
  const resources = new Resources()
  try {
    const series = (await task.open(size, resources)).map((contender) => ({ contender, costs: [] as Cost[] }))
    for (let round = 0; round <= ROUNDS; round++)
      for (const { contender, costs } of series) costs.push(await costOf(contender, resources))
    return series.map(({ costs }) => {
      const median = (field: keyof Cost): number =>
        quantile(
          costs.slice(1).map((cost) => cost[field]),
          0.5,
        )
      return { cpuMs: median('cpuMs'), blockMs: median('blockMs') }
    }) as [Cost, Cost]
  } finally {
    await resources.close()
  }
}
