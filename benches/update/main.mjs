// `npm run bench -- update [--members 3,10,30 --runs 3 --peers etcd,redis]`: compares `state.update` as a
// counter with `txn` on three etcd servers, and with `INCR` on one Redis server without a replica.
// Each member or client is a process on loopback with default options. Exits with 1 if a number was returned
// twice.
//
// Single calls are 20 ms apart, and throughput has 32 callers per process. An etcd client sends one `txn` that expects
// the last value it saw, and concurrent calls for one key share it. "Batched" also nests those of different keys.
import { nodeCommand } from '../../__test__/support/member-process.mjs'
import { machine } from '../../scripts/build/tools.mjs'
import { startFleet } from '../fleet.mjs'
import { prepare } from '../peers/build.mjs'
import { sum } from '../processes.mjs'
import { table } from '../report.mjs'
import { inTurn, integer, integers, setUp, someOf } from '../runner.mjs'
import { serverVersion } from '../servers.mjs'

const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url))
const PEERS = ['etcd', 'redis']
const ETCD_SERVERS = 3
/** The columns of etcd, each with the options of its fleet. */
const ETCD_COLUMNS = {
  etcd: { replicas: ETCD_SERVERS },
  'etcd, batched': { replicas: ETCD_SERVERS, args: ['batched'] },
}
const LOAD_MS = 2_000
/** `everywhere`: all processes call, not only the last one. */
const LOADS = [
  { title: 'single calls, 20 ms apart', callers: 1, keys: 1, gapMs: 20 },
  { title: 'consecutive calls', callers: 1, keys: 1 },
  { title: '1 key, 32 callers per process', callers: 32, keys: 1, everywhere: true },
  { title: '1,000 keys, 32 callers per process', callers: 32, keys: 1_000, everywhere: true },
]

const { options } = await setUp({ members: integers, runs: integer, peers: someOf(PEERS) })
const { members: sizes = [3, 10, 30], runs = 3, peers: wanted = PEERS } = options
const skipped = await prepare(wanted)
const peers = wanted.filter((name) => skipped[name] === undefined)
const peerColumns = peers.flatMap((name) => (name === 'etcd' ? Object.keys(ETCD_COLUMNS) : name))

/** Runs one load, and returns its figures as table rows with one value each. */
async function measureLoad(fleet, { title, everywhere, ...load }) {
  const [datagrams, cpuMs] = [sum(await fleet.all('datagrams')), fleet.usage().cpuMs]
  const callers = everywhere ? fleet.processes : fleet.processes.slice(-1)
  const done = await Promise.all(
    callers.map((child) => child.call('load', { ...load, prefix: title, ms: LOAD_MS })),
  )
  const usedMs = fleet.usage().cpuMs - cpuMs
  const sent = sum(await fleet.all('datagrams')) - datagrams
  const results = done.flatMap(({ results }) => results)
  const calls = results.length
  const [duplicates, rejected] = [calls - new Set(results).size, sum(done.map(({ rejected }) => rejected))]
  if (duplicates > 0) process.exitCode = 1
  if (duplicates + rejected > 0) console.log(`${title}: ${duplicates} duplicates, ${rejected} rejected calls`)
  if (!everywhere) {
    return [
      { title: `${title}: latency`, unit: 'ms', value: sum(done.map(({ spentMs }) => spentMs)) / calls },
    ]
  }
  const perSecond = (calls * 1_000) / Math.max(...done.map(({ ms }) => ms))
  return [
    { title, unit: 'calls/s', more: true, value: perSecond },
    { title: `${title}: CPU time per call`, unit: 'µs', value: (usedMs * 1_000) / calls },
    { title: `${title}: datagrams per call`, unit: '', value: sent === 0 ? Number.NaN : sent / calls },
  ]
}

async function measure(column, size) {
  const fleet = await startFleet(column in ETCD_COLUMNS ? 'etcd' : column, size, MEMBER, ETCD_COLUMNS[column])
  try {
    await fleet.all('ready', size)
    // The first caller becomes the lock coordinator, so that the last process has to ask another one for its
    // locks.
    await fleet.processes[0].call('load', { prefix: 'first', callers: 1, keys: 1, ms: 100 })
    await fleet.all('load', { prefix: 'warm-up', callers: 8, keys: 100, ms: LOAD_MS })
    const figures = []
    for (const load of LOADS) figures.push(...(await measureLoad(fleet, load)))
    return figures
  } finally {
    await fleet.stop()
  }
}

console.log([machine().text, ...peers.map((name) => `${name} ${serverVersion(name)}`)].join(', '))
for (const size of sizes) {
  const systems = ['hearsay', ...(size === sizes[0] ? peerColumns : [])]
  const rows = []
  for (let run = 0; run < runs; run++) {
    for (const system of inTurn(systems, run)) {
      for (const [index, { value, ...row }] of (await measure(system, size)).entries()) {
        rows[index] ??= { ...row, runs: Object.fromEntries(systems.map((name) => [name, []])) }
        rows[index].runs[system].push(value)
      }
    }
  }
  // Redis is shown, but not ranked, because it neither replicates the counter nor survives a crash.
  console.log(`\n${size} processes\n\n${table(rows, systems, ['redis'])}`)
}
for (const [name, why] of Object.entries(skipped)) console.log(`\n${name} was skipped: ${why}`)
