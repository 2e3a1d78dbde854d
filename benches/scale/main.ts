// Runs a large cluster on real sockets through workloads and faults, and prints the tables of
// docs/performance/benchmarks.md. Each step checks its result, and the first failure exits with code 1. Needs Linux.
//
//   npm run bench -- scale [--members 1000] [--pairs 100] [--only large,pairs] [--built]
//
// A step finishes when every member has the result. Its CPU time includes the time until the load is back to twice
// the idle load. Without enough CPU, each process runs for 10 ms in every 2 s, as under a container's quota.
import { ok } from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { sum, until } from '../../__test__/support/until.mjs'
import { Deployment, WAIT_MAX_MS } from '../../__test__/system/scale/deployment.ts'
import * as workloads from '../../__test__/system/scale/workloads.ts'
import { usage, within } from '../processes.mjs'
import { integer, setUp, someOf, startTable } from '../runner.mjs'
import * as faults from './faults.ts'

/** The members are spread over this many processes. The kill of one process removes 5% of them. */
const HOSTS = 20
const IDLE_MS = 10_000
const SETTLE_WINDOW_MS = 1_000
/** A cluster has recovered when its traffic or CPU load is at most this multiple of the idle figure. */
const RECOVERED_FACTOR = 2

type Step = (name: string, run: () => Promise<unknown>) => Promise<void>

const cpuMsOf = (cluster: Deployment): number[] => cluster.hosts.map(({ child }) => usage(child.pid).cpuMs)

/** The number of cores that the members use during the next `ms` milliseconds. */
async function coresUsed(cluster: Deployment, ms: number): Promise<number> {
  const [before, startedAt] = [sum(cpuMsOf(cluster)), performance.now()]
  await sleep(ms)
  return (sum(cpuMsOf(cluster)) - before) / (performance.now() - startedAt)
}

/**
 * Starts a table, and returns a function that runs one step and prints its row. After a step, `settle` waits
 * for the load that it leaves behind, which counts towards the step's CPU time.
 */
function startSteps(cluster: Deployment, settle?: () => Promise<unknown>): Step {
  const row = startTable('step', 'seconds', 'CPU seconds', 'descriptors per member', 'MB per member')
  return async (name, run) => {
    const [startedAt, cpuBefore] = [performance.now(), cpuMsOf(cluster)]
    let seconds: number
    try {
      await within(run(), 2 * WAIT_MAX_MS)
      seconds = (performance.now() - startedAt) / 1e3
      await settle?.()
    } catch (cause) {
      throw new Error(`the step '${name}' failed`, { cause })
    }
    const pids = cluster.hosts.map(({ child }) => child.pid)
    const perMember = (values: number[]): number => sum(values) / cluster.members.length
    row(
      name,
      seconds.toFixed(1),
      (sum(cpuMsOf(cluster).map((ms, at) => ms - (cpuBefore[at] ?? 0))) / 1e3).toFixed(1),
      Math.round(perMember(pids.map((pid) => readdirSync(`/proc/${pid}/fd`).length))),
      (perMember(pids.map((pid) => usage(pid).ownBytes)) / 1e6).toFixed(1),
    )
  }
}

/** The bytes per second that an average member sends while the application is idle. */
async function idleTraffic(cluster: Deployment): Promise<number> {
  const [before, startedAt] = [sum(await cluster.all('sentBytes')), performance.now()]
  await sleep(IDLE_MS)
  const bytes = sum(await cluster.all('sentBytes')) - before
  return Math.round(bytes / cluster.members.length / ((performance.now() - startedAt) / 1e3))
}

/** Checks that each kind of call still works after a fault. */
async function runEachCall(cluster: Deployment): Promise<void> {
  await workloads.requests(cluster, 10)
  await workloads.writes(cluster, 1, 5_000)
  await workloads.broadcasts(cluster, 1)
  await workloads.contendedLock(cluster, 10)
  await workloads.updates(cluster, 2)
}

async function runLargeCluster(cluster: Deployment, members: number): Promise<void> {
  let [idleBefore, idleAfter, idleCores] = [0, 0, Number.POSITIVE_INFINITY]
  const isSettled = async (): Promise<true | string> => {
    const cores = await coresUsed(cluster, SETTLE_WINDOW_MS)
    return (
      cores <= RECOVERED_FACTOR * idleCores ||
      `${cores.toFixed(2)} cores, and ${idleCores.toFixed(2)} when idle`
    )
  }
  const step = startSteps(cluster, () => until('idle CPU load', WAIT_MAX_MS, isSettled, 0))
  await step(`${members} members join through one seed`, () => cluster.start(members))
  await sleep(IDLE_MS)
  await step('idle', async () => {
    ;[idleBefore, idleCores] = await Promise.all([idleTraffic(cluster), coresUsed(cluster, IDLE_MS)])
  })
  await step('100 members write 100 bytes', () => workloads.writes(cluster, 100, 100))
  await step('all send their first request to one member', () => workloads.requests(cluster, 10))
  await step('all send a request of 5 kB to that member', () => workloads.requests(cluster, 5_000))
  await step('that member writes 5 kB', () => workloads.writes(cluster, 1, 5_000))
  await step('that member writes 500 kB', () => workloads.writes(cluster, 1, 500_000))
  await step('10 members broadcast', () => workloads.broadcasts(cluster, 10))
  await step('one member queries all', () => workloads.query(cluster))
  await step('all request a lock of their own, before there are voters', () => workloads.ownLocks(cluster))
  await step('each acquires its own lock again', () => workloads.ownLocks(cluster))
  await step('100 members acquire the same lock', () => workloads.contendedLock(cluster, 100))
  await step('10 members update the same key', () => workloads.updates(cluster, 10))
  await workloads.withinLimits(cluster)
  await workloads.healthy(cluster)
  await step(`${members / HOSTS} members are killed`, () => faults.kill(cluster))
  await runEachCall(cluster)
  await step('a partition into halves is detected', () => faults.partition(cluster))
  await step('the partition heals', () => faults.heal(cluster))
  await runEachCall(cluster)
  await step('all are starved of CPU', () => faults.starve(cluster))
  await step('membership and state recover', () => faults.recover(cluster))
  await step('requests, writes, broadcasts, locks and updates work again', () => runEachCall(cluster))
  // Broadcasts are announced for as long as they are retained, which is a minute.
  const deadline = performance.now() + WAIT_MAX_MS
  do {
    ok(performance.now() < deadline, `idle traffic stays at ${idleAfter} B/s; it was ${idleBefore} B/s`)
    idleAfter = await idleTraffic(cluster)
  } while (idleAfter > RECOVERED_FACTOR * idleBefore)
  await workloads.healthy(cluster, 'member-dead')
  console.log(`\nIdle traffic per member: ${idleBefore} B/s at first, ${idleAfter} B/s after the faults.\n`)
}

async function runAllPairs(cluster: Deployment, members: number): Promise<void> {
  const step = startSteps(cluster)
  await step(`${members} members join through one seed`, () => cluster.start(members))
  await step('all open a cache and a rate limiter, and read one value', async () => {
    await cluster.all('openFeatures')
    await cluster.all('cacheGet', 'first')
  })
  await sleep(IDLE_MS)
  await step('each sends a request to each', () => workloads.requestsBetweenAllPairs(cluster))
  await step('all read a cached value, before and after its delete', () => workloads.cachedReads(cluster))
  await step('all count a hit for one client', () => workloads.rateLimitHits(cluster))
  await step('one member writes 5 kB', () => workloads.writes(cluster, 1, 5_000))
  await workloads.withinLimits(cluster)
  await workloads.healthy(cluster)
}

const { options } = await setUp({ members: integer, pairs: integer, only: someOf(['large', 'pairs']) })
const { members = 1_000, pairs = 100, only = ['large', 'pairs'] } = options
ok(members % HOSTS === 0 && pairs % HOSTS === 0, `--members and --pairs must be multiples of ${HOSTS}`)
for (const [part, size, run] of [
  ['large', members, runLargeCluster],
  ['pairs', pairs, runAllPairs],
] as const) {
  if (!only.includes(part)) continue
  const cluster = new Deployment(size / HOSTS)
  // A paused process would not notice that its parent has exited.
  process.once('exit', () => void cluster.stop())
  await run(cluster, size)
  await cluster.stop()
}
