// `npm run bench:update [-- --members 3,10,30]`: `state.update` as a counter beside `INCR` of Redis. Each member is a process on loopback
// with default options. Redis is one server without a replica. Exits with 1 if a number was returned twice.
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { setup } from '../../scripts/build/setup.mjs'
import { sum } from '../processes.mjs'
import { missing, startProcesses } from '../servers.mjs'

const MEMBER = [process.execPath, fileURLToPath(new URL('member.mjs', import.meta.url))]
const MS = 1_200
/** `everywhere`: all processes call, not only the last one. */
const LOADS = [
  { title: 'single calls, 20 ms apart', callers: 1, keys: 1, gapMs: 20 },
  { title: 'consecutive calls', callers: 1, keys: 1 },
  { title: '1 key, 32 callers per process', callers: 32, keys: 1, everywhere: true },
  { title: '1,000 keys, 32 callers per process', callers: 32, keys: 1_000, everywhere: true },
]

const { values } = parseArgs({ options: { members: { type: 'string', default: '3,10,30' } } })
const sizes = values.members.split(',').map(Number)
if (!sizes.every((size) => Number.isInteger(size) && size >= 1)) {
  console.error('usage: npm run bench:update [-- --members 3,10,30]')
  process.exit(2)
}

async function measure(kind, size) {
  const { children, cpuMs, stop } = await startProcesses(kind, size, MEMBER)
  const all = (call, given) => Promise.all(children.map((child) => child.call(call, given)))
  try {
    await all('ready', size)
    // The first caller becomes the lock coordinator, so that the last process has to ask another one for its locks.
    const warmUp = { prefix: 'warm-up', callers: 1, keys: 1 }
    await children[0].call('load', { ...warmUp, ms: 100 })
    await children.at(-1).call('load', { ...warmUp, ms: 1_000 })
    let singleMs
    for (const { title, everywhere, ...load } of LOADS) {
      const datagrams = sum(await all('datagrams'))
      const cpu = cpuMs()
      const callers = everywhere ? children : children.slice(-1)
      const done = await Promise.all(
        callers.map((child) => child.call('load', { ...load, prefix: title, ms: MS })),
      )
      const usedMs = cpuMs() - cpu
      const sent = sum(await all('datagrams')) - datagrams
      const results = done.flatMap(({ results }) => results)
      const calls = results.length
      const meanMs = sum(done.map(({ spentMs }) => spentMs)) / calls
      singleMs ??= meanMs
      const duplicates = calls - new Set(results).size
      if (duplicates > 0) process.exitCode = 1
      const cells = [
        `${kind}, ${size} processes`,
        title,
        meanMs.toFixed(2),
        everywhere ? '' : (meanMs / singleMs).toFixed(2),
        load.gapMs ? '' : Math.round((calls * 1_000) / Math.max(...done.map(({ ms }) => ms))),
        load.gapMs ? '' : Math.round((usedMs * 1_000) / calls),
        kind === 'redis' || load.gapMs ? '' : (sent / calls).toFixed(1),
        sum(done.map(({ rejected }) => rejected)),
        duplicates,
      ]
      console.log(`| ${cells.join(' | ')} |`)
    }
  } finally {
    await stop()
  }
}

await setup()
console.log(
  '| system | load | mean ms | ratio to a single call | calls/s | CPU µs per call | datagrams per call | rejected | duplicates |',
)
console.log('|---|---|---|---|---|---|---|---|---|')
for (const size of sizes) await measure('hearsay', size)
const why = missing('redis')
if (why === undefined) await measure('redis', sizes[0])
else console.log(`\nRedis was skipped: ${why}`)
