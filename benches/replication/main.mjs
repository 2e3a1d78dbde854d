// `npm run bench:replication [-- KEYS]`: compares the replicated state with Redis and two replicas, in one run. Default: 300,000 keys.
// `--only hearsay,redis` selects columns: hearsay (default options), redis and encrypted.
import { parseArgs } from 'node:util'
import { setup } from '../../scripts/build/setup.mjs'
import { choose, machine } from '../../scripts/build/tools.mjs'
import { prepare } from '../peers/build.mjs'
import { table } from '../report.mjs'
import { serverVersion } from '../servers.mjs'
import { calls, hearsay, redis } from './systems.mjs'

const { values, positionals } = parseArgs({ options: { only: { type: 'string' } }, allowPositionals: true })
const keys = Number(positionals[0] ?? 300_000)
if (!Number.isInteger(keys) || keys < 1) {
  console.error('usage: npm run bench:replication [-- KEYS] [--only hearsay,redis,encrypted]')
  process.exit(2)
}

const SYSTEMS = {
  hearsay: () => hearsay(keys, {}),
  redis: () => redis(keys),
  encrypted: () => hearsay(keys, { keys: [Buffer.alloc(32, 7).toString('base64')] }),
}
const ROWS = [
  ['writeSeconds', 'write until three processes have all keys', 's'],
  ['cpuUs', 'CPU time per key, all processes', 'µs'],
  ['copySeconds', 'copy the state to a new member', 's'],
  ['loadSeconds', 'start from disk', 's'],
  ['bytesAtFirst', 'memory per key after the last write', 'B'],
  ['bytes', 'memory per key at rest', 'B'],
]

// Exit handlers stop the servers and remove the stored data.
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(1))
const columns = [...new Set(['hearsay', ...choose(values.only, Object.keys(SYSTEMS))])]
await setup()
const { redis: why } = await prepare(columns.filter((name) => name === 'redis'))
if (why !== undefined) throw new Error(why)
console.log(
  `${keys.toLocaleString('en')} keys with JSON values of 100 B. ${machine().text}, Redis ${serverVersion('redis') ?? 'not installed'}`,
)

const results = {}
for (const name of columns) {
  results[name] = await SYSTEMS[name]()
  process.stderr.write(`${name}: ${JSON.stringify(results[name])}\n`)
}
const rows = ROWS.map(([field, title, unit]) => ({
  title,
  unit,
  runs: Object.fromEntries(columns.map((name) => [name, [results[name][field]]])),
}))
console.log(`\n${table(rows, columns, ['encrypted'])}`)

const FLOOR = '`Map` with JSON'
const callRows = Object.entries(await calls(keys)).map(([call, [ours, floor]]) => ({
  title: `CPU time per \`${call}\``,
  unit: 'ns',
  runs: { hearsay: [ours], [FLOOR]: [floor] },
}))
console.log(`\nOne member without peers\n\n${table(callRows, ['hearsay', FLOOR])}`)
console.log(`
Repair after a partition: npm run bench:cluster -- --only scattered
A value watched in ten processes: npm run bench:messaging -- --parts watch`)
