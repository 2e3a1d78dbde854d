// `npm run test:system -- service [EVENT...]`: runs examples/service and its Redis twin behind haproxy, and counts what their users notice.
// The events are deploy, scale, rotate, kill, freeze, lose-host and split. It fails unless hearsay has no count in the first three, and
// in a split no repeated job and none of its own three counts. `split` needs root, iproute2 and nftables; a run of all events skips it otherwise.
//   --only hearsay|redis   runs one system
//   --deployments N        rolling deployments in `deploy` (10)
//   --runs N               adds up this many runs of each event (1)
//   --no-timings           for a busy machine: counts nothing for being slow, raises the service's timeouts, and limits concurrency
//   --package FILE         tests this tarball; otherwise it needs `npm run setup` first
//   --directory DIRECTORY  keeps the installed packages and the servers' logs
// It needs haproxy, Redis 7 and PostgreSQL, and downloads the example's dependencies from npm.
//
// A request has failed after an error or 10 s, and is slow after 500 ms. In the busy room, 12 users get ten messages a
// second; in the quiet rooms, one a minute and one whenever their connection closes. Presence is wrong if a user flickers,
// an arrival is missed for 3 s or a departure for 8 s. A cut job has started but not finished. A lost host gets SIGSTOP and
// never resumes; with Redis, so do the primary and one sentinel. The sentinels fail over after 5 s, about as hearsay does.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { constants, loadavg, setPriority } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { choose, machine, tally, temporary } from '../../../../scripts/build/tools.mjs'
import { obstacle as namespaceObstacle } from '../../netns/lab.mjs'
import { OBSTACLE, packInto } from '../project.mjs'
import { Api, TIMED, UNTIMED } from './api.ts'
import { Counts, countJobs, FAULTS, JOB_INTERVAL_MS, SPLIT_FAULTS, TOTALS } from './counts.ts'
import { EVENTS, type ServiceEvent } from './events.ts'
import { startHaproxy } from './haproxy.ts'
import { installService } from './install.ts'
import { createMachines, FIRST_HOSTS, type Host, LOOPBACK } from './network.ts'
import { startPostgres } from './postgres.ts'
import { missingPrograms } from './programs.ts'
import { startRedis } from './sentinel.ts'
import { Servers } from './servers.ts'
import { rejectsAnonymousTab } from './tab.ts'
import { settle, Users } from './users.ts'

const { values, positionals } = parseArgs({
  options: {
    only: { type: 'string' },
    deployments: { type: 'string', default: '10' },
    runs: { type: 'string', default: '1' },
    'no-timings': { type: 'boolean' },
    package: { type: 'string' },
    directory: { type: 'string' },
  },
  allowPositionals: true,
})
const chosen = choose(positionals.join() || undefined, Object.keys(EVENTS))
const cannotSplit = chosen.includes('split') ? namespaceObstacle() : undefined
const events = chosen.filter((name) => name !== 'split' || cannotSplit === undefined)
/** Set in the second process of a run with a split, which has its own network namespace. */
const installedIn = process.env.HEARSAY_SERVICE_INSTALLED
const systems = choose(values.only, ['hearsay', 'redis'])
const patience = values['no-timings'] ? UNTIMED : TIMED
for (const name of ['deployments', 'runs'] as const)
  if (!/^[1-9]\d*$/.test(values[name])) throw new Error(`--${name} must be a positive integer`)

const obstacle =
  OBSTACLE ?? missingPrograms(systems.includes('redis')) ?? (positionals.length > 0 ? cannotSplit : undefined)
if (obstacle !== undefined) {
  console.error(`cannot run here: ${obstacle}`)
  process.exit(2)
}
// The exit handlers stop all servers, including paused ones.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1))
// Each temporary directory adds an exit handler.
process.setMaxListeners(0)

const root = installedIn ?? (values.directory ? resolve(values.directory) : temporary('service'))
const project = join(root, 'wiki')
if (installedIn === undefined) {
  console.log(machine().text)
  if (cannotSplit !== undefined) console.log(`skipping split: ${cannotSplit}`)
  mkdirSync(root, { recursive: true })
  const tarball = values.package ? resolve(values.package) : await packInto(root)
  await installService(project, tarball, patience === TIMED)
  // npm needs the machine's network, which a split must leave alone.
  if (events.includes('split')) {
    const line = ['--net', process.execPath, ...process.execArgv, ...process.argv.slice(1)]
    const env = { ...process.env, HEARSAY_SERVICE_INSTALLED: root }
    const inner = spawn('unshare', line, { env, stdio: 'inherit' })
    process.on('exit', () => inner.kill())
    process.exit((await once(inner, 'exit'))[0] ?? 1)
  }
}
const machines = events.includes('split') ? createMachines() : LOOPBACK
try {
  // The servers inherit this priority over other tests.
  setPriority(constants.priority.PRIORITY_HIGH)
} catch {
  // Only root may raise it.
}
const postgres = await startPostgres(project, machines.front)

/** Takes a new set of servers through one event. */
async function measure(event: ServiceEvent, system: string, counts: Counts, logFile: string): Promise<void> {
  const network = event.needsMachines ? machines : LOOPBACK
  const redis = system === 'redis' ? await startRedis(network) : undefined
  const servers = await Servers.create({
    project,
    network,
    databaseUrl: postgres.urlAt(network.front),
    redis,
    logFile,
  })
  await Promise.all(FIRST_HOSTS.map((host) => servers.start(host)))
  const haproxy = await startHaproxy(
    project,
    servers.ports.map((_, host) => servers.addressOf(host as Host, 'http')),
  )
  // haproxy assumes that the fourth server is up until its first check.
  await sleep(1_500)

  servers.counts = counts
  const users = await Users.connect(new Api(haproxy.url, counts, patience))
  if (!(await rejectsAnonymousTab(haproxy.url)))
    counts.fault('undone logouts', 'a tab without a login connected')
  const from = Date.now()
  users.start()
  // The event begins at a random point of the job's schedule.
  await sleep(5_000 + Math.random() * JOB_INTERVAL_MS)
  await event.run(servers, { deployments: Number(values.deployments), counts, patience })
  await sleep(3_000)
  const to = Date.now()

  const allJobsFinished = async () => {
    const jobs = new Counts()
    countJobs(jobs, await postgres.jobRuns(), from, to)
    return jobs.faults.length === 0
  }
  await users.finish()
  counts.detectedAt = Infinity
  await settle(patience.timeoutMs, allJobsFinished)
  countJobs(counts, await postgres.jobRuns(), from, to)
  await servers.close()
  await Promise.all([haproxy.daemon, ...(redis?.hosts.flat() ?? [])].map((daemon) => daemon.kill()))
}

const { say, end } = tally()
const columns = new Map<string, Counts[]>()
for (const [name, event] of Object.entries(EVENTS).filter(([name]) => events.includes(name))) {
  for (const system of systems.filter((one) => one === 'hearsay' || !event.onlyHearsay)) {
    const [title, counts] = [`${name}: ${system}`, new Counts()]
    console.log(`     ${title}: started at load ${loadavg()[0]?.toFixed(1)}`)
    for (let run = 0; run < Number(values.runs); run++)
      await measure(event, system, counts, join(root, `${name}-${system}.log`))
    columns.set(name, [...(columns.get(name) ?? []), counts])
    const found = counts.faults.map((fault) => `${counts.get(fault)} ${fault}`).join('; ')
    const summary = [`${title}: ${found || 'every count is zero'}`, ...counts.examples].join('\n       ')
    if (event.forbidden.length > 0 && system === 'hearsay')
      say(
        event.forbidden.every((fault) => counts.get(fault) === 0),
        summary,
      )
    else console.log(`     ${summary}`)
  }
}
await postgres.stop()

const header = [systems.join(' / '), ...columns.keys()]
const rows = [...TOTALS, ...FAULTS, ...(events.includes('split') ? SPLIT_FAULTS : [])]
  .filter((name) => patience === TIMED || name !== 'slow requests')
  .map((name) => [
    name,
    ...[...columns.values()].map((column) =>
      column.map((counts) => counts.get(name).toLocaleString('en')).join(' / '),
    ),
  ])
for (const row of [header, header.map(() => '---'), ...rows]) console.log(`| ${row.join(' | ')} |`)
end()
// A socket to a paused server can still be closing.
process.exit()
