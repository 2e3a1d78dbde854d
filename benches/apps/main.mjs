// `npm run bench -- apps`: runs the workloads of a web application in three processes, on hearsay and on Redis. It
// prints one table for each workload alone, one for calls beside other load, and one for calls beside a faulty
// process. Options, after `--`:
//   --only lock,mixed  these workloads; `mixed` is the second table, and `faults` the third. `faults` includes
//                      `bad-host`, which needs root on Linux, iproute2 and nftables, and compares with etcd if it is installed
//   --runs 3           the number of rounds, in each of which the systems take turns
//   --builds old=DIR   further builds of hearsay; each directory has `dist`, `native` and `node_modules`
//   --json FILE        writes all figures
//   --docs             writes the tables into docs/performance/peers.md
//
// CPU time is per call, with 32 concurrent callers in each process or 48 HTTP clients in all. Latency is that of single
// calls about 5 ms apart, and for broadcasts, emits and watchers lasts until delivery in another process. The mixed load
// is 500 writes, 600 counter additions, 200 presence changes and 200 cache misses a second. Redis's clients are ioredis
// with auto-pipelining, the sharded Socket.IO adapter, rate-limit-redis and connect-redis. They poll a contended lock
// every millisecond, and their cache has no stampede protection.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { obstacle } from '../../__test__/system/netns/lab.mjs'
import { machine, ROOT } from '../../scripts/build/tools.mjs'
import { prepare } from '../peers/build.mjs'
import { median, quantile } from '../processes.mjs'
import { between, number } from '../report.mjs'
import { flag, inTurn, integer, setUp, someOf, text } from '../runner.mjs'
import { missing, serverVersion } from '../servers.mjs'
import { besideBadHost, NETWORK_FAULTS } from './bad-host.mjs'
import { FAULTS } from './faults.mjs'
import { workloads } from './workloads.mjs'

/** The calls whose latency is measured beside other load. */
const MIXED = ['lock', 'update', 'setAndSpread', 'broadcast', 'sessionWrite']
/** The background loads, as calls per second of each workload. */
const LOADS = {
  alone: {},
  '500 writes a second': { write: 500 },
  '5,000 writes a second': { write: 5_000 },
  'mixed load': { write: 500, fewCounters: 600, presence: 200, cacheMiss: 200 },
}
/** The calls whose latency is measured beside a faulty process. */
const BESIDE_FAULT = [
  'lock',
  'sessionWrite',
  'limit',
  'cacheMiss',
  'claim',
  'cacheDelete',
  'update',
  'setAndSpread',
  'fetchSockets',
]
const FAULT_MS = 10_000
/** Long enough for the failure detector to learn the heartbeat intervals. */
const BEFORE_FAULT_MS = 5_000
const SLOW_CALL_MS = 200
const ALONE = Object.keys(workloads).filter((name) => workloads[name].busyCalls ?? workloads[name].gapMs)
const PACED_MS = 500
const WARM_UP_ROUNDS = 2
/** V8 needs more calls to optimise Express and Socket.IO. */
const HTTP_WARM_UP_ROUNDS = 5
/** How long a background load runs before the first measurement, so that the members have adapted to it. */
const LOAD_SETTLE_MS = 700

const { options } = await setUp({
  only: someOf([...ALONE, 'mixed', 'faults', 'bad-host']),
  runs: integer,
  builds: text,
  json: text,
  docs: flag,
})
const { only: wanted = [...ALONE, 'mixed', 'faults'], runs = 3 } = options
const skipped = await prepare(['redis'])
if (skipped.redis !== undefined) {
  console.error(`Redis cannot run: ${skipped.redis}`)
  process.exit(1)
}
// Imported late, because it needs the packages that `setUp` installs.
const { Application } = await import('./application.mjs')

const builds = (options.builds?.split(',') ?? []).map((build) => build.split('='))
const contestants = [
  { title: 'hearsay', system: 'hearsay', root: ROOT },
  ...builds.map(([title, root]) => ({ title, system: 'hearsay', root })),
  { title: 'Redis', system: 'redis', root: ROOT },
]
const titles = contestants.map(({ title }) => title)

/**
 * Starts the application on each system, and lets the systems take turns for `runs` rounds.
 *
 * @param {string[]} names the workloads to set up
 * @param {(application: Application) => Promise<unknown>} warmUp
 * @param {(application: Application, title: string) => Promise<void>} measure
 */
async function compare(names, warmUp, measure) {
  const applications = await Promise.all(
    contestants.map((contestant) => Application.start(contestant, names)),
  )
  try {
    for (const application of applications) await warmUp(application)
    for (let run = 0; run < runs; run++) {
      for (const [index, title] of inTurn([...titles.entries()], run))
        await measure(applications[index], title)
    }
  } finally {
    await Promise.all(applications.map((application) => application.stop()))
  }
}

/** @type {<T>(make: (title: string) => T) => Record<string, T>} */
const byTitle = (make) => Object.fromEntries(titles.map((title) => [title, make(title)]))
/** @param {number[]} times */
const summarize = (times) => ({ median: median(times), p99: quantile(times, 0.99), samples: times.length })

/** Measures one workload's CPU time in µs and latency in ms. @param {string} name */
async function measureAlone(name) {
  const [cpu, times] = [byTitle(() => []), byTitle(() => [])]
  const isBusy = workloads[name].busyCalls !== undefined
  const load = (application) => (isBusy ? application.busy(name) : application.paced(name, PACED_MS))
  const warmUp = async (application) => {
    const rounds = (workloads[name].path ?? workloads[name].hasSockets) ? HTTP_WARM_UP_ROUNDS : WARM_UP_ROUNDS
    for (let round = 0; round < rounds; round++) await load(application)
  }
  await compare([name], warmUp, async (application, title) => {
    cpu[title].push(await application.cpuPerCall(() => load(application)))
    times[title].push(...(await application.paced(name, PACED_MS)).times)
  })
  return byTitle((title) => ({
    cpu: median(cpu[title]),
    ratio: median(cpu[title].map((value, run) => value / cpu.Redis[run])),
    ...summarize(times[title]),
  }))
}

/** Measures latencies in ms, by workload, system and background load. */
async function measureMixed() {
  const times = []
  const names = [...new Set([...MIXED, ...Object.values(LOADS).flatMap(Object.keys)])]
  const warmUp = async (application) => {
    await application.background(LOADS['mixed load'])
    for (const name of MIXED)
      await (workloads[name].busyCalls ? application.busy(name) : application.paced(name, PACED_MS))
    await application.background({})
  }
  await compare(names, warmUp, async (application, title) => {
    for (const [load, rates] of Object.entries(LOADS)) {
      await application.background(rates)
      await sleep(LOAD_SETTLE_MS)
      for (const name of MIXED)
        times.push({ name, title, load, ...(await application.paced(name, PACED_MS)) })
    }
    await application.background({})
  })
  return MIXED.flatMap((name) =>
    titles.map((title) => {
      const ofRow = times.filter((run) => run.name === name && run.title === title)
      const under = (load) => summarize(ofRow.filter((run) => run.load === load).flatMap((run) => run.times))
      return { name, title, loads: Object.fromEntries(Object.keys(LOADS).map((load) => [load, under(load)])) }
    }),
  )
}

/** Measures calls by workload, system and fault. Each fault gets new processes, and runs once. */
async function measureFaults() {
  const rows = BESIDE_FAULT.map((name) => byTitle((title) => ({ name, title, faults: {} })))
  for (const fault of Object.keys(FAULTS)) {
    for (const contestant of contestants) {
      const application = await Application.start(contestant, BESIDE_FAULT)
      try {
        await application.besideFault(BESIDE_FAULT, BEFORE_FAULT_MS)
        for (const [row, samples] of (
          await application.besideFault(BESIDE_FAULT, FAULT_MS, fault)
        ).entries()) {
          rows[row][contestant.title].faults[fault] = {
            calls: samples.length,
            worstMs: Math.max(...samples.map(({ ms }) => ms)),
            slow: samples.filter(({ ms }) => ms > SLOW_CALL_MS).length,
            failed: samples.filter(({ hasFailed }) => hasFailed).length,
          }
        }
      } finally {
        await application.stop()
      }
    }
  }
  return rows.flatMap(Object.values)
}

/** Measures locks and elections by system and network fault. Returns the cells of the table's rows. */
async function measureBadHost() {
  const [noNetwork, noEtcd] = [obstacle(), missing('etcd')]
  if (noNetwork !== undefined) {
    console.error(`Skipped the deaf and the slow host: ${noNetwork}`)
    return []
  }
  if (noEtcd !== undefined) console.error(`Skipped etcd: ${noEtcd}`)
  const etcd =
    noEtcd === undefined ? [{ title: `etcd ${serverVersion('etcd')}`, system: 'etcd', root: ROOT }] : []
  const rows = { lock: [], leader: [] }
  for (const contestant of [...contestants.slice(0, -1), ...etcd]) {
    const results = []
    for (const fault of Object.keys(NETWORK_FAULTS)) results.push(await besideBadHost(contestant, fault))
    for (const [kind, ofKind] of Object.entries(rows)) {
      const cells = results.map(
        ({ [kind]: { stallMs, rate } }) => `${number(stallMs / 1_000)} / ${Math.round(100 * rate)}%`,
      )
      ofKind.push([kind, contestant.title, ...cells])
    }
  }
  return Object.values(rows).flat()
}

/** @param {string[]} headings @param {string[][]} rows */
const markdown = (headings, rows) =>
  [headings, headings.map(() => '---'), ...rows].map((cells) => `| ${cells.join(' | ')} |`).join('\n')
/** @param {ReturnType<typeof summarize>} summary */
const latency = ({ median, p99 }) => `${number(median)} / ${number(p99)}`

const about = `${machine().text}, Redis ${serverVersion('redis')}`
const alone = {}
for (const name of ALONE.filter((name) => wanted.includes(name))) {
  alone[name] = await measureAlone(name)
  console.error(
    `${name}: ${titles.map((title) => `${title} ${number(alone[name][title].cpu)} µs`).join(', ')}`,
  )
}
const mixed = wanted.includes('mixed') ? await measureMixed() : []
const faults = wanted.includes('faults') ? await measureFaults() : []
const badHost = wanted.includes('faults') || wanted.includes('bad-host') ? await measureBadHost() : []

const ours = titles.slice(0, -1)
const aloneTable = markdown(
  [
    'workload',
    ...titles.map((title) => `${title}: CPU time, µs`),
    ...ours.map((title) => (ours.length === 1 ? 'ratio' : `${title}: ratio`)),
    ...titles.map((title) => `${title}: median / p99, ms`),
  ],
  Object.entries(alone).map(([name, row]) => [
    workloads[name].title,
    ...titles.map((title) => number(row[title].cpu)),
    ...ours.map((title) => number(row[title].ratio)),
    ...titles.map((title) => latency(row[title])),
  ]),
)
const mixedTable = markdown(
  ['median / p99, ms', 'system', ...Object.keys(LOADS)],
  mixed.map(({ name, title, loads }) => [workloads[name].title, title, ...Object.values(loads).map(latency)]),
)
const stall = ({ calls, worstMs, slow, failed }) =>
  `${number(worstMs)} / ${Math.ceil((100 * slow) / calls)}%${failed > 0 ? `; ${failed} of ${calls} fail` : ''}`
const faultsTable = markdown(
  [`worst latency, ms / calls over ${SLOW_CALL_MS} ms`, 'system', ...Object.keys(FAULTS)],
  faults.map(({ name, title, faults }) => [
    workloads[name].title,
    title,
    ...Object.values(faults).map(stall),
  ]),
)
const badHostTable = markdown(
  ['longest stall, s / rate afterwards', 'system', ...Object.keys(NETWORK_FAULTS)],
  badHost,
)
const sections = [
  ['apps', '', [Object.keys(alone).length > 0 && aloneTable, mixed.length > 0 && mixedTable].filter(Boolean)],
  ['faults', ' --only faults', faults.length > 0 ? [faultsTable] : []],
  ['badhost', ' --only faults', badHost.length > 0 ? [badHostTable] : []],
]
for (const [section, args, tables] of sections) {
  if (tables.length === 0) continue
  const source = `\`npm run bench -- apps${args}\`. ${about}; ${new Date().toISOString().slice(0, 10)}.`
  const report = `\n${[...tables, source].join('\n\n')}\n`
  console.log(report)
  const page = join(ROOT, 'docs/performance/peers.md')
  if (options.docs) writeFileSync(page, between(readFileSync(page, 'utf8'), section, report))
}
if (options.json !== undefined)
  writeFileSync(options.json, `${JSON.stringify({ about, alone, mixed, faults, badHost }, null, 2)}\n`)
