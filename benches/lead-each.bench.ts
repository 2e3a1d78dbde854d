// How the CPU time and the memory of `leadEach` grow with its keys and its workers. All members share one process.
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster, Held, LeadingEach } from '../ts/index.ts'
import { createTestCluster } from '../ts/testing.ts'
import { startTable } from './runner.mjs'
import { cpuMsOf, memoryMb } from './usage.ts'

const MEMBERS = 8
const RESTARTS = 4
const IDLE_SECONDS = 3

const members = await createTestCluster(MEMBERS, { profile: 'lan', logger: {} })
await members.clusters[0]?.lock('bootstrap', () => {})

async function measure(workerCount: number, keyCount: number): Promise<(string | number)[]> {
  const keys = Array.from({ length: keyCount }, (_, i) => `partition-${i}`)
  /** The number of running functions of each worker. */
  const loads = new Array<number>(workerCount).fill(0)
  let starts = 0
  const join = (index: number): LeadingEach =>
    (members.clusters[index % MEMBERS] as Cluster).leadEach(
      'orders',
      keys,
      async (_key, { signal }: Held) => {
        starts++
        loads[index] = (loads[index] ?? 0) + 1
        await once(signal, 'abort')
        loads[index] = (loads[index] ?? 0) - 1
      },
    )
  const untilEven = async (among: number[]): Promise<void> => {
    const isEven = (shares: number[]): boolean =>
      shares.reduce((a, b) => a + b) === keyCount && Math.max(...shares) - Math.min(...shares) <= 1
    while (!isEven(among.map((index) => loads[index] ?? 0))) await sleep(10)
  }
  const all = [...loads.keys()]
  const emptyMb = memoryMb()
  const jobs: LeadingEach[] = []
  const startMs = await cpuMsOf(async () => {
    jobs.push(...all.map(join))
    await untilEven(all)
    await members.converged({ timeoutMs: 60_000 })
  })
  const usedMb = memoryMb() - emptyMb
  const idleMs = await cpuMsOf(() => sleep(IDLE_SECONDS * 1_000))
  starts = 0
  const restartsMs = await cpuMsOf(async () => {
    for (const index of all.slice(0, RESTARTS)) {
      await jobs[index]?.stop()
      await untilEven(all.filter((other) => other !== index))
      jobs[index] = join(index)
      await untilEven(all)
    }
  })
  await Promise.all(jobs.map((job) => job.stop()))
  await members.converged({ timeoutMs: 60_000 })
  const perRestart = [restartsMs, starts].map((sum) => Math.round(sum / RESTARTS))
  return [
    workerCount,
    keyCount,
    Math.round(startMs),
    ...perRestart,
    Math.round(idleMs / IDLE_SECONDS),
    usedMb.toFixed(1),
  ]
}

// Let the compiler optimise before the first row.
await measure(8, 300)
const row = startTable('workers', 'keys', 'start, ms', 'restart, ms', 'moves', 'idle, ms per s', 'heap, MB')
for (const [workers, keys] of [
  [8, 100],
  [8, 1_000],
  [80, 1_000],
  [8, 10_000],
] as const)
  row(...(await measure(workers, keys)))
await members.stopAll()
