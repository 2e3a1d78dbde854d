// `npm run bench -- peers`: measures hearsay and other libraries, and prints one table per question. It builds the other libraries and starts
// clusters on loopback. What cannot be measured on this machine is listed with the reason. Options, after `--`:
//   --quick             some minutes: 8 members, one run of each
//   --only idle,split   these questions: join, idle, update, rate, crash, loss, split, messages, tools
//   --peers memberlist  these peers
//   --members 8,32,100  sizes of the clusters; --processes 4 over how many processes each is spread; --runs 3 how often
//   --parts watch       these parts of `messages`: requests, broadcasts, watch
//   --builds old=DIR    further builds of hearsay for `messages`; each directory has `dist` and `native`
//   --json FILE         everything measured; --docs writes the tables into docs/performance/peers.md; --built takes the library as it is built

import { readFileSync, writeFileSync } from 'node:fs'
import { loadavg, release, totalmem } from 'node:os'
import { join } from 'node:path'
import { obstacle } from '../../__test__/system/netns/lab.mjs'
import { machine, ROOT } from '../../scripts/build/tools.mjs'
import { ASIDE, compare, parts } from '../messaging/compare.mjs'
import { within } from '../processes.mjs'
import { between, mergeTable, table } from '../report.mjs'
import { flag, integer, integers, setUp, someOf, text } from '../runner.mjs'
import { serverVersion } from '../servers.mjs'
import { clusters, others, prepare } from './build.mjs'
import { ClusterFleet } from './cluster.mjs'
import { plot } from './plot.mjs'
import { questions } from './questions.mjs'

const QUESTIONS = [...Object.keys(questions), 'messages', 'tools']
const PEERS = [...Object.keys(clusters), ...Object.keys(others)].filter((name) => name !== 'hearsay')
const { options } = await setUp({
  quick: flag,
  only: someOf(QUESTIONS),
  peers: someOf(PEERS),
  members: integers,
  processes: integer,
  runs: integer,
  parts: someOf(parts),
  builds: text,
  json: text,
  docs: flag,
})
const { quick, only: wanted = QUESTIONS, peers = PEERS, processes = 4 } = options
const { members: sizes = quick ? [8] : [8, 32, 100], runs = quick ? 1 : 3 } = options
/** The options that influence the figures, for the report. */
const chosen = Object.entries(options)
  .filter(([name]) => !['json', 'docs'].includes(name))
  .map(([name, value]) => (value === true ? `--${name}` : `--${name} ${value}`))
/** For each part of the plan its value with and without `--quick`. */
const PLANS = {
  // V8 collects the garbage of a process's start only after it has been idle for a while.
  quietMs: [12_000, 75_000],
  idleMs: [6_000, 20_000],
  updates: [8, 20],
  loadSeconds: [2, 4],
  ageMs: [15_000, 60_000],
  victims: [1, 2],
  lossMs: [20_000, 120_000],
  splitMs: [60_000, 60_000],
  healMs: [60_000, 180_000],
}
const plan = Object.fromEntries(
  Object.entries(PLANS).map(([name, [short, usual]]) => [name, quick ? short : usual]),
)

/** A question that takes longer has failed. */
const LIMIT_MS = 600_000
const began = performance.now()
const say = (line) => {
  const seconds = Math.round((performance.now() - began) / 1_000)
  process.stderr.write(`[${String(seconds).padStart(4)} s] ${line}\n`)
}

const needed = peers.filter((name) => {
  if (name in clusters) return wanted.some((question) => question in questions)
  return wanted.includes(others[name].isServer ? 'messages' : 'tools')
})
const skipped = await prepare(needed, say)
const noNetwork = obstacle()
const libraries = ['hearsay', ...peers.filter((name) => name in clusters && skipped[name] === undefined)]
const { cpus, cpu, load } = machine()
const versionOf = (name) =>
  [serverVersion(name), (clusters[name] ?? others[name]).version].filter(Boolean).join(' with ')
const about = {
  date: new Date().toISOString().slice(0, 10),
  machine: `${cpus} x ${cpu}, ${Math.round(totalmem() / 2 ** 30)} GiB, ${process.platform} ${release()}`,
  node: process.version.slice(1),
  versions: Object.fromEntries(['hearsay', ...needed].map((name) => [name, versionOf(name)])),
  load: [load],
  command: ['npm run bench -- peers', ...chosen].join(' '),
  plan: { sizes, processes, runs, ...plan },
  skipped,
  /** Measurements that failed. The others go on. */
  failed: [],
}

/** The rows of each question's table. A row holds the values of all runs, by library. */
const rows = {}

function note(question, members, library, answers) {
  rows[question] ??= []
  for (const [figure, value] of Object.entries(answers)) {
    const { title, unit, more } = questions[question].figures[figure]
    let row = rows[question].find((other) => other.members === members && other.figure === figure)
    if (row === undefined) {
      row = { title: `${members} members: ${title}`, members, figure, unit, more, runs: {} }
      rows[question].push(row)
    }
    row.runs[library] ??= []
    row.runs[library].push(value)
  }
}

const startFleet = (library, members, question) =>
  ClusterFleet.start({
    program: clusters[library].program,
    members,
    processes,
    victims: question === 'crash' ? plan.victims : 0,
    isolated: noNetwork === undefined,
  })

/** Asks a cluster one question. False if that failed or took too long, which is noted for the report. */
async function ask(fleet, name, members, library) {
  try {
    note(name, members, library, await within(questions[name].ask(fleet, plan), LIMIT_MS))
    return true
  } catch (error) {
    fail(library, members, name, error)
    return false
  }
}

function fail(library, members, name, error) {
  about.failed.push(`${library}, ${members} members, ${name}: ${error.message.split('\n')[0]}`)
  say(about.failed.at(-1))
}

/** Measures one cluster at a time. The order of the libraries changes from run to run, so that a machine that gets busy favours none. */
async function alone(members, names, run) {
  for (const library of run % 2 === 0 ? libraries : libraries.toReversed()) {
    let fleet
    for (const name of names) {
      try {
        fleet ??= await startFleet(library, members)
      } catch (error) {
        fail(library, members, name, error)
        break
      }
      if (await ask(fleet, name, members, library)) {
        say(`${members} members, run ${run + 1}: ${library}: ${name}`)
        continue
      }
      // The cluster may still be busy, which would distort the next answer.
      await fleet.stop()
      fleet = undefined
    }
    await fleet?.stop()
  }
}

/** Measures a cluster of each library at the same time, for questions during which members mostly wait. */
async function together(members, name, run) {
  const fleets = []
  for (const library of libraries) {
    try {
      fleets.push([library, await startFleet(library, members, name)])
    } catch (error) {
      fail(library, members, name, error)
    }
  }
  say(`${members} members, run ${run + 1}: ${name}, all libraries side by side`)
  await Promise.all(fleets.map(([library, fleet]) => ask(fleet, name, members, library)))
  await Promise.all(fleets.map(([, fleet]) => fleet.stop()))
}

const builds = Object.fromEntries((options.builds?.split(',') ?? []).map((one) => one.split('=')))

async function messages() {
  const servers = peers.filter((name) => others[name]?.isServer && skipped[name] === undefined)
  const compared = await compare({
    only: options.parts ?? parts,
    kinds: ['hearsay', ...ASIDE, ...servers],
    rounds: runs,
    builds,
    share: quick ? 0.3 : 1,
    say,
  })
  rows.messages = compared.rows
  about.failed.push(...compared.faults)
}

const titles = {
  messages: 'Requests, broadcasts and watched values with JSON payloads',
  tools: 'Standalone tools: CPU time per call',
}

for (const members of sizes) {
  for (let run = 0; run < runs; run++) {
    const runAlone = wanted.filter((name) => questions[name]?.alone)
    if (runAlone.length > 0) await alone(members, runAlone, run)
    for (const name of wanted.filter((name) => name in questions && !questions[name].alone)) {
      if (!questions[name].isolated || noNetwork === undefined) await together(members, name, run)
    }
  }
}
if (wanted.includes('messages')) await messages()
if (wanted.includes('tools')) {
  const { measure } = await import('./tools.mjs')
  say('tools')
  rows.tools = await measure({ turns: quick ? 5 : 15, keys: quick ? 10_000 : 100_000, skipped })
}
about.load.push(loadavg()[0])

const state = [
  `${about.machine}, Node.js ${about.node}.`,
  `${about.date}. Load average: ${about.load.map((load) => load.toFixed(1)).join(' at the start, ')} at the end.`,
  `Versions: ${Object.entries(about.versions)
    .map(([name, version]) => `${name} ${version}`)
    .join(', ')}.`,
  ...Object.entries(skipped).map(([name, why]) => `${name} is skipped: ${why}.`),
  ...wanted
    .filter((name) => noNetwork !== undefined && questions[name]?.isolated)
    .map((name) => `${name} is skipped: ${noNetwork}.`),
]
console.log([...state, ...about.failed.map((what) => `Failed: ${what}.`)].join('\n'))
const page = join(ROOT, 'docs/performance/peers.md')
let docs = options.docs ? readFileSync(page, 'utf8') : ''
// A table names its machine and versions unless the page's own text already does.
const prose = docs.replace(/<!-- (\w+) -->.*?<!-- \/\1 -->/gs, '')
const conditions = state.slice(0, 3).filter((fact) => !prose.includes(fact))
for (const name of wanted) {
  const answered = rows[name]
  if (answered === undefined) continue
  const withResults = new Set(answered.flatMap((row) => Object.keys(row.runs)))
  const columns = [
    ...Object.keys(clusters),
    'plain JavaScript',
    ...Object.keys(others),
    ...ASIDE,
    ...Object.keys(builds),
  ]
  const shown = table(
    answered,
    columns.filter((name) => withResults.has(name)),
    ASIDE,
  )
  const title = questions[name]?.title ?? titles[name]
  console.log(`\n${title}\n\n${shown}`)
  if (!options.docs) continue
  const source = `\`${about.command}\`. ${conditions.join(' ')}`
  if (!(name in questions)) {
    docs = between(docs, name, `\n${shown}\n\n${source}\n`)
    continue
  }
  const columnsOfPage = Object.keys(clusters)
  docs = mergeTable(docs, 'gossip', { question: name, rows: answered, columns: columnsOfPage, source })
  const bars = answered.filter(({ figure }) => figure === questions[name].plotted)
  const picture = bars.length === 0 ? undefined : plot(title, bars)
  if (picture !== undefined) writeFileSync(join(ROOT, `docs/images/peers-${name}.svg`), picture)
}
if (options.docs) writeFileSync(page, docs)
if (options.json !== undefined)
  writeFileSync(options.json, `${JSON.stringify({ ...about, rows }, null, 2)}\n`)
// Libraries that were measured may hold open handles, which would keep this process alive.
process.exit(0)
