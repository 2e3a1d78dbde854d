// `npm run bench -- replication [KEYS]`: compares the replicated state with Redis and two replicas, in one run. Default: 300,000 keys.
// `--only hearsay,redis` selects columns: hearsay (default options), redis (`MSET`), redis-set (pipelined `SET`) and encrypted.
// `--runs` defaults to 3.
import { machine } from '../../scripts/build/tools.mjs'
import { prepare } from '../peers/build.mjs'
import { table } from '../report.mjs'
import { inTurn, integer, repeat, setUp, someOf } from '../runner.mjs'
import { serverVersion } from '../servers.mjs'
import { calls, hearsay, redis } from './systems.mjs'

const SYSTEMS = {
  hearsay: (keys) => hearsay(keys, {}),
  redis: (keys) => redis(keys, 'MSET'),
  'redis-set': (keys) => redis(keys, 'SET'),
  encrypted: (keys) => hearsay(keys, { keys: [Buffer.alloc(32, 7).toString('base64')] }),
}
const ROWS = [
  ['writeSeconds', 'write until three processes have all keys', 's'],
  ['cpuUs', 'CPU time per key, all processes', 'µs'],
  ['copySeconds', 'copy the state to a new member', 's'],
  ['loadSeconds', 'start from disk', 's'],
  ['bytesAtFirst', 'memory per key after the last write', 'B'],
  ['bytes', 'memory per key at rest', 'B'],
]

const { options, positionals } = await setUp({ only: someOf(Object.keys(SYSTEMS)), runs: integer }, integer)
const [keys = 300_000] = positionals
const columns = [...new Set(['hearsay', ...(options.only ?? Object.keys(SYSTEMS))])]
const { redis: why } = await prepare(columns.some((name) => name.startsWith('redis')) ? ['redis'] : [])
if (why !== undefined) throw new Error(why)
console.log(
  `${keys.toLocaleString('en')} keys with JSON values of 100 B. ${machine().text}, Redis ${serverVersion('redis') ?? 'not installed'}`,
)

const { runs = 3 } = options
const results = Object.fromEntries(columns.map((name) => [name, []]))
for (let run = 0; run < runs; run++) {
  for (const name of inTurn(columns, run)) {
    results[name].push(await SYSTEMS[name](keys))
    process.stderr.write(`${name}: ${JSON.stringify(results[name].at(-1))}\n`)
  }
}
const rows = ROWS.map(([field, title, unit]) => ({
  title,
  unit,
  runs: Object.fromEntries(columns.map((name) => [name, results[name].map((result) => result[field])])),
}))
console.log(`\n${table(rows, columns, ['encrypted'])}`)

const FLOOR = '`Map` with JSON'
const callRuns = await repeat(runs, () => calls(keys))
const callRows = ['set', 'get'].map((call) => ({
  title: `CPU time per \`${call}\``,
  unit: 'ns',
  runs: { hearsay: callRuns.map((run) => run[call][0]), [FLOOR]: callRuns.map((run) => run[call][1]) },
}))
console.log(`\nOne member without peers\n\n${table(callRows, ['hearsay', FLOOR])}`)
console.log(`
Repair after a partition: npm run bench -- cluster --only scattered
A value watched in ten processes: npm run bench -- peers --only messages --parts watch`)
