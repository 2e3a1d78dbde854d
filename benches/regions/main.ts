// Measures each feature in three regions with real delay, and prints its latency and traffic.
// Needs root on Linux, iproute2, nftables, vde-switch and vde-wirefilter.
//
//   npm run bench -- regions [--wan] [--loss PERCENT] [--built]
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../__test__/support/until.ts'
import { Deployment } from '../../__test__/system/regions/deployment.ts'
import { obstacle } from '../../__test__/system/regions/network.ts'
import { flag, integer, repeat, setUp, startTable } from '../runner.mjs'
import { callsOf } from './calls.ts'

/** Round trips of 80 ms (A to B), 180 ms (A to C) and 240 ms (B to C). */
const DELAYS_MS = [5, 35, 85]
const MEMBERS_PER_REGION = 3
const CALLS_PER_MEMBER = 10
/** Time for the traffic that follows the last call, such as replication. */
const SETTLE_MS = 1_000
const IDLE_MS = 10_000
const IMPORT_KILOBYTES = 5_000

const quantile = (values: number[], q: number): number =>
  Math.round(values.toSorted((a, b) => a - b)[Math.floor(q * values.length)] ?? Number.NaN)

async function durationMs(work: () => Promise<unknown>): Promise<number> {
  const start = performance.now()
  await work()
  return performance.now() - start
}

/** The bytes that cross regions because of `work`, beyond the traffic of an idle cluster. */
async function bytesOf(
  cluster: Deployment,
  idlePerMs: number,
  work: () => Promise<unknown>,
): Promise<number> {
  const before = await cluster.crossedBytes()
  const ms = await durationMs(() => work().then(() => sleep(SETTLE_MS)))
  return Math.max(0, (await cluster.crossedBytes()) - before - idlePerMs * ms)
}

async function measureCalls(cluster: Deployment, idlePerMs: number): Promise<void> {
  const row = startTable(
    'call',
    'from A, ms',
    'from B, ms',
    'from C, ms',
    '95th percentile, ms',
    'kB between regions',
  )
  for (const [name, call] of Object.entries(callsOf(cluster))) {
    const byRegion: number[][] = DELAYS_MS.map(() => [])
    const callFrom = async (member: number): Promise<void> => {
      const times = await repeat(CALLS_PER_MEMBER, (n) => durationMs(() => call(member, `${member}/${n}`)))
      byRegion[cluster.regionOf(member)]?.push(...times)
    }
    const bytes = await bytesOf(cluster, idlePerMs, () => Promise.all(cluster.members.map(callFrom)))
    const all = byRegion.flat()
    row(
      name,
      ...byRegion.map((times) => quantile(times, 0.5)),
      quantile(all, 0.95),
      (bytes / all.length / 1e3).toFixed(1),
    )
  }
}

async function measureTotals(cluster: Deployment, idlePerMs: number): Promise<void> {
  const untilAll = (read: () => Promise<number[]>, expected: number, everyMs: number): Promise<void> =>
    until(async () => (await read()).every((count) => count === expected), { everyMs, timeoutMs: 300_000 })
  const row = startTable('workload', 'result')
  row('idle, with all features open', `${idlePerMs.toFixed(1)} kB/s between regions`)
  const presenceMs = await durationMs(async () => {
    await cluster.all('enter')
    await untilAll(() => cluster.all('online'), cluster.members.length, 10)
  })
  row('a presence change on every member', `visible everywhere after ${Math.round(presenceMs)} ms`)
  let importMs = 0
  const bytes = await bytesOf(cluster, idlePerMs, async () => {
    importMs = await durationMs(async () => {
      await cluster.on(0, 'import', 'import/', IMPORT_KILOBYTES)
      await untilAll(() => cluster.all('countKeys', 'import/'), IMPORT_KILOBYTES, 200)
    })
  })
  const result = `replicated after ${(importMs / 1e3).toFixed(1)} s, ${Math.round(bytes / 1e6)} MB between regions`
  row(`writing ${IMPORT_KILOBYTES / 1_000} MB in region A`, result)
  const fallbacks = (await cluster.all('report')).flatMap((report) => Object.values(report.fallbacks))
  row(
    'fallbacks in the whole run',
    fallbacks.reduce((sum, count) => sum + count),
  )
}

const why = obstacle()
if (why !== undefined) {
  console.error(`cannot create the regions: ${why}`)
  process.exit(1)
}
const { options } = await setUp({ wan: flag, loss: integer })
const cluster = new Deployment()
try {
  const links = { delaysMs: DELAYS_MS, jitterMs: 0, lossPercent: options.loss ?? 0 }
  await cluster.start(links, MEMBERS_PER_REGION, options.wan ? { profile: 'wan' } : {})
  // Elect the lock coordinator and open the connections.
  for (const call of Object.values(callsOf(cluster)))
    await Promise.all(cluster.members.map((member) => call(member, `warm-up/${member}`)))
  await sleep(IDLE_MS)
  const before = await cluster.crossedBytes()
  await sleep(IDLE_MS)
  const idlePerMs = ((await cluster.crossedBytes()) - before) / IDLE_MS
  await measureCalls(cluster, idlePerMs)
  console.log()
  await measureTotals(cluster, idlePerMs)
} finally {
  await cluster.stop()
}
