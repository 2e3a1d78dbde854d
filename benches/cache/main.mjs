// `npm run bench:cache`: compares the cache of hearsay with Redis and ioredis, in turns in one run. `-- --processes 2,8,24` picks how many
// processes read and write, `-- --small` makes a quick run, `-- --json` prints one object per row, `-- --built` uses the library as it is
// built.
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { setup } from '../../scripts/build/setup.mjs'
import { machine, printTable } from '../../scripts/build/tools.mjs'
import { prepare } from '../peers/build.mjs'

const flag = { type: 'boolean', default: false }
const options = { small: flag, json: flag, built: flag, processes: { type: 'string' } }
const { values } = parseArgs({ options })
const counts = (values.processes ?? (values.small ? '2,4' : '2,8,24')).split(',').map(Number)
/** Calls of all processes together in one row. */
const CALLS = values.small ? 8_000 : 80_000
const KEYS = values.small ? 2_000 : 20_000
/**
 * Reads that each process makes before those that are counted. V8 compiles the code meanwhile, which takes as much in each process: with many
 * processes and few calls of each it would be most of the processor time.
 */
const WARM_UP = values.small ? 1_000 : 30_000

/** A member keeps its answers for this long, in case a request is repeated. Until then they would count as memory of the cache. */
const ANSWERS_MS = 11_000

/** What is measured: for each row its title, and the function that measures a fleet. */
const QUESTIONS = {
  'all processes miss one key': async ({ run }) => {
    const asked = []
    for (let i = 0; i < 50; i++)
      asked.push(await run('together', () => ({ key: `new ${i}`, at: Date.now() + 20 })))
    const middle = asked.map(({ p50Ms }) => p50Ms).sort((a, b) => a - b)[25]
    return { loads: asked.reduce((total, one) => total + one.loads, 0) / asked.length, p50Ms: middle }
  },
  'repeated read': ({ run }) => run('again', () => ({ count: 20_000 }), 1),
  'read without a local copy, 32 concurrent': async ({ run }, count, kind) => {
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
  'hot keys, 0.1% deletes': async ({ run }, count) => {
    const read = (deletes) =>
      run('mixed', () => ({ count: CALLS / count, width: 16, keys: KEYS / 10, deletes }))
    await read(0)
    return read(0.001)
  },
  'set, 32 concurrent': ({ run }) => run('set', () => ({ count: CALLS / 20, width: 32 }), 1),
  'sequential delete': ({ run }) => run('delete', () => ({ count: 200, width: 1 }), 1),
}

const print = (row, line) => console.log(values.json ? JSON.stringify(row) : line)

for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(1))
if (!values.built) await setup()
const { start } = await import('./fleet.mjs')
const { redis: why } = await prepare(['redis'])
if (why !== undefined) print({ row: 'peer', skipped: why }, `redis: skipped, ${why}`)
const kinds = why === undefined ? ['hearsay', 'redis'] : ['hearsay']
const about = machine()
print({ row: 'machine', ...about }, about.text)
for (const count of counts) {
  const fleets = []
  const rows = {}
  try {
    for (const kind of kinds) fleets.push([kind, await start(kind, count)])
    for (const [question, ask] of Object.entries(QUESTIONS)) {
      for (const [kind, fleet] of fleets) {
        const found = await ask(fleet, count, kind)
        if (values.json) console.log(JSON.stringify({ row: 'cache', count, question, kind, ...found }))
        else rows[`${question}: ${kind}`] = found
      }
    }
    if (!values.json) {
      console.log(`\n${count} processes; CPU time is per call, summed over all processes`)
      printTable(rows)
    }
  } finally {
    await Promise.all(fleets.map(([, fleet]) => fleet.stop()))
  }
}
