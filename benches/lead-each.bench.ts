// How the CPU time and the memory of `leadEach` grow with its keys and its workers. All members share one process.
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Cluster, Held, LeadingEach } from '../ts/index.js'
import { createTestCluster } from '../ts/testing.js'
import { startTable } from './runner.mjs'

const MEMBERS = 8
const IDLE_SECONDS = 3

setFlagsFromString('--expose-gc')
const collectGarbage: () => void = runInNewContext('gc')

/** The JavaScript heap, in MB. */
function heapMb(): number {
  collectGarbage()
  return process.memoryUsage().heapUsed / 1e6
}

async function cpuMsOf(step: () => Promise<unknown>): Promise<number> {
  const before = process.cpuUsage()
  await step()
  const { user, system } = process.cpuUsage(before)
  return Math.round((user + system) / 1_000)
}

async function measure(workerCount: number, keyCount: number): Promise<(string | number)[]> {
  await using members = await createTestCluster(MEMBERS, { profile: 'lan', logger: {} })
  await members.clusters[0]?.lock('bootstrap', () => {})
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
  const emptyMb = heapMb()
  const jobs: LeadingEach[] = []
  const startMs = await cpuMsOf(async () => {
    jobs.push(...all.map(join))
    await untilEven(all)
    await members.converged({ timeoutMs: 60_000 })
  })
  const usedMb = heapMb() - emptyMb
  const idleMs = await cpuMsOf(() => sleep(IDLE_SECONDS * 1_000))
  starts = 0
  const restartsMs = await cpuMsOf(async () => {
    for (const index of all.slice(0, MEMBERS)) {
      await jobs[index]?.stop()
      await untilEven(all.filter((other) => other !== index))
      join(index)
      await untilEven(all)
    }
  })
  const perRestart = [restartsMs, starts].map((sum) => Math.round(sum / MEMBERS))
  return [workerCount, keyCount, startMs, ...perRestart, Math.round(idleMs / IDLE_SECONDS), usedMb.toFixed(1)]
}

// Let the compiler optimise before the first row.
await measure(8, 1_000)
const row = startTable('workers', 'keys', 'start, ms', 'restart, ms', 'moves', 'idle, ms per s', 'heap, MB')
for (const [workers, keys] of [
  [8, 100],
  [8, 1_000],
  [8, 10_000],
  [80, 1_000],
  [80, 10_000],
] as const)
  row(...(await measure(workers, keys)))
