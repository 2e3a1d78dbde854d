// `npm run bench:update [-- --members 3,10,30]`: `state.update` as a counter beside `INCR` of Redis. Each member is a process on loopback
// with default options. Redis is one server without a replica. Exits with 1 if a number was returned twice.
import { nodeCommand } from '../../__test__/support/member-process.mjs'
import { startFleet } from '../fleet.mjs'
import { sum } from '../processes.mjs'
import { integers, setUp, startTable } from '../runner.mjs'
import { missing } from '../servers.mjs'

const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url))
const MS = 1_200
/** `everywhere`: all processes call, not only the last one. */
const LOADS = [
  { title: 'single calls, 20 ms apart', callers: 1, keys: 1, gapMs: 20 },
  { title: 'consecutive calls', callers: 1, keys: 1 },
  { title: '1 key, 32 callers per process', callers: 32, keys: 1, everywhere: true },
  { title: '1,000 keys, 32 callers per process', callers: 32, keys: 1_000, everywhere: true },
]

const { options } = await setUp({ members: integers })
const sizes = options.members ?? [3, 10, 30]
const printRow = startTable(
  'system',
  'load',
  'mean ms',
  'ratio to a single call',
  'calls/s',
  'CPU µs per call',
  'datagrams per call',
  'rejected',
  'duplicates',
)

async function measure(kind, size) {
  const fleet = await startFleet(kind, size, MEMBER)
  const { processes } = fleet
  try {
    await fleet.all('ready', size)
    // The first caller becomes the lock coordinator, so that the last process has to ask another one for its locks.
    const warmUp = { prefix: 'warm-up', callers: 1, keys: 1 }
    await processes[0].call('load', { ...warmUp, ms: 100 })
    await processes.at(-1).call('load', { ...warmUp, ms: 1_000 })
    let singleMs
    for (const { title, everywhere, ...load } of LOADS) {
      const datagrams = sum(await fleet.all('datagrams'))
      const cpu = fleet.usage().cpuMs
      const callers = everywhere ? processes : processes.slice(-1)
      const done = await Promise.all(
        callers.map((child) => child.call('load', { ...load, prefix: title, ms: MS })),
      )
      const usedMs = fleet.usage().cpuMs - cpu
      const sent = sum(await fleet.all('datagrams')) - datagrams
      const results = done.flatMap(({ results }) => results)
      const calls = results.length
      const meanMs = sum(done.map(({ spentMs }) => spentMs)) / calls
      singleMs ??= meanMs
      const duplicates = calls - new Set(results).size
      if (duplicates > 0) process.exitCode = 1
      printRow(
        `${kind}, ${size} processes`,
        title,
        meanMs.toFixed(2),
        everywhere ? '' : (meanMs / singleMs).toFixed(2),
        load.gapMs ? '' : Math.round((calls * 1_000) / Math.max(...done.map(({ ms }) => ms))),
        load.gapMs ? '' : Math.round((usedMs * 1_000) / calls),
        kind === 'redis' || load.gapMs ? '' : (sent / calls).toFixed(1),
        sum(done.map(({ rejected }) => rejected)),
        duplicates,
      )
    }
  } finally {
    await fleet.stop()
  }
}

for (const size of sizes) await measure('hearsay', size)
const why = missing('redis')
if (why === undefined) await measure('redis', sizes[0])
else console.log(`\nRedis was skipped: ${why}`)
