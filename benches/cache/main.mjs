// `npm run bench -- cache`: compares the cache of hearsay with Redis and ioredis, in turns in one run. `--processes 2,8,24` picks how many
// processes read and write, `--small` makes a quick run, `--json` prints one object per row, `--built` uses the library as it is
// built.

import { setTimeout as sleep } from 'node:timers/promises'
import { nodeCommand } from '../../__test__/support/member-process.mjs'
import { machine, printTable } from '../../scripts/build/tools.mjs'
import { startFleet } from '../fleet.mjs'
import { prepare } from '../peers/build.mjs'
import { quantile, sum } from '../processes.mjs'
import { flag, integers, printer, repeat, setUp } from '../runner.mjs'

const { options } = await setUp({ small: flag, json: flag, processes: integers })
const { small, json, processes: counts = small ? [2, 4] : [2, 8, 24] } = options
const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url), '--expose-gc')
/** Calls of all processes together in one row. */
const CALLS = small ? 8_000 : 80_000
const KEYS = small ? 2_000 : 20_000
/**
 * Reads that each process makes before those that are counted. V8 compiles the code meanwhile, which takes as much in each process: with many
 * processes and few calls of each it would be most of the processor time.
 */
const WARM_UP = small ? 1_000 : 30_000

/** A member keeps its answers for this long, in case a request is repeated. Until then they would count as memory of the cache. */
const ANSWERS_MS = 11_000

/** What is measured: for each row its title, and the function that measures it. */
const QUESTIONS = {
  'all processes miss one key': async (run) => {
    const asked = await repeat(50, (i) => run('together', () => ({ key: `new ${i}`, at: Date.now() + 20 })))
    const middle = asked.map(({ p50Ms }) => p50Ms).sort((a, b) => a - b)[25]
    return { loads: sum(asked.map(({ loads }) => loads)) / asked.length, p50Ms: middle }
  },
  'repeated read': (run) => run('again', () => ({ count: 20_000 }), 1),
  'read without a local copy, 32 concurrent': async (run, count, kind) => {
    const share = Math.ceil(KEYS / count)
    const read = (calls, given) => run('get', (i) => ({ count: calls, width: 32, keys: KEYS, ...given(i) }))
    const empty = await run('bytes')
    await read(share, (i) => ({ from: i * share, step: 1 }))
    if (kind === 'hearsay') await sleep(ANSWERS_MS)
    const full = await run('bytes')
    const anywhere = (i) => ({ from: i * 131, step: 7_919 })
    await read(WARM_UP, anywhere)
    const found = await read(CALLS / count, anywhere)
    return { ...found, bytes: (full.bytes - empty.bytes) / KEYS }
  },
  'hot keys, 0.1% deletes': async (run, count) => {
    const read = (deletes) =>
      run('mixed', () => ({ count: CALLS / count, width: 16, keys: KEYS / 10, deletes }))
    await read(0)
    return read(0.001)
  },
  'set, 32 concurrent': (run) => run('set', () => ({ count: CALLS / 20, width: 32 }), 1),
  'sequential delete': (run) => run('delete', () => ({ count: 200, width: 1 }), 1),
}

/**
 * Returns a function that sends an order to the first `count` processes, by default to all. `given` returns
 * the arguments for the process with this index. The result has quantiles of the latency, and the CPU time of
 * all processes and the server per call.
 */
const runOn = (fleet) => async (order, given, count) => {
  const before = fleet.usage().cpuMs
  const answers = await Promise.all(
    fleet.processes.slice(0, count).map((child, i) => child.call('run', order, given?.(i))),
  )
  const used = fleet.usage().cpuMs - before
  const times = answers.flatMap((answer) => answer.times)
  return {
    p50Ms: quantile(times, 0.5),
    p99Ms: quantile(times, 0.99),
    cpuUs: (used * 1_000) / times.length,
    loads: sum(answers.map((answer) => answer.loads)),
    fromMemory: sum(answers.map((answer) => answer.fromMemory)) / times.length,
    bytes: sum(answers.map((answer) => answer.bytes)),
  }
}

const print = printer(json)
const { redis: why } = await prepare(['redis'])
if (why !== undefined) print({ row: 'peer', skipped: why }, `redis: skipped, ${why}`)
const kinds = why === undefined ? ['hearsay', 'redis'] : ['hearsay']
const about = machine()
print({ row: 'machine', ...about }, about.text)
for (const count of counts) {
  const fleets = []
  const rows = {}
  try {
    for (const kind of kinds) {
      const fleet = await startFleet(kind, count, MEMBER)
      fleets.push([kind, fleet])
      await fleet.all('run', 'full', { members: count })
    }
    for (const [question, ask] of Object.entries(QUESTIONS)) {
      for (const [kind, fleet] of fleets) {
        const found = await ask(runOn(fleet), count, kind)
        if (json) console.log(JSON.stringify({ row: 'cache', count, question, kind, ...found }))
        else rows[`${question}: ${kind}`] = found
      }
    }
    if (!json) {
      console.log(`\n${count} processes; CPU time is per call, summed over all processes`)
      printTable(rows)
    }
  } finally {
    await Promise.all(fleets.map(([, fleet]) => fleet.stop()))
  }
}
