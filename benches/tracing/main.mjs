// `npm run bench:tracing [-- FOLDER]`: the CPU time that tracing adds to a call, summed over three processes on loopback that run the
// OpenTelemetry SDK without an exporter. The cases take turns, and each ratio is the median over the rounds. With FOLDER (an older package
// with `dist/` and `native/`), it also compares uninstrumented calls with that version. Takes about 50 s.

import { fork } from 'node:child_process'
import { once } from 'node:events'
import { join, resolve } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { setup } from '../../scripts/build/setup.mjs'
import { ROOT } from '../../scripts/build/tools.mjs'

const MEMBER = fileURLToPath(new URL('member.mjs', import.meta.url))
/** Rounds in the first period only warm up the JIT compiler. */
const WARM_UP_MS = 10_000
const RUN_MS = 35_000
const LOADS = [
  { title: 'request', kind: 'request', turns: 100, each: 1 },
  { title: 'broadcast, 1 per trace', kind: 'broadcast', turns: 200, each: 1 },
  { title: 'broadcast, 100 per trace', kind: 'broadcast', turns: 10, each: 100 },
]

async function tell(child, message) {
  child.send(message)
  return (await once(child, 'message'))[0]
}

async function startGroup(folder) {
  const group = []
  let seeds = []
  for (const name of ['a', 'b', 'c']) {
    const child = fork(MEMBER)
    group.push(child)
    const entry = pathToFileURL(join(folder, 'dist/index.js')).href
    seeds = [await tell(child, { start: { entry, name, seeds } })]
  }
  return group
}

/** Microseconds of CPU time for each call, in all processes of a group. */
async function measure({ group, isInstrumented, trace }, load) {
  await Promise.all(group.map((child) => tell(child, { prepare: { isInstrumented } })))
  await tell(group[0], { run: { ...load, trace } })
  const calls = load.turns * load.each
  const used = await Promise.all(
    group.map((child) => tell(child, { used: load.kind === 'broadcast' ? calls : 0 })),
  )
  return used.reduce((sum, one) => sum + one) / calls
}

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1]

await setup()
const group = await startGroup(ROOT)
const older = process.argv[2] && (await startGroup(resolve(process.argv[2])))
// Each case is compared with the same application code without `instrument`, so that the cost of its own span does not count.
const COMPARISONS = [
  ...(older ? [['not instrumented, against the older version', { group }, { group: older }]] : []),
  ['instrumented, outside any trace', { group, isInstrumented: true }, { group }],
  ...['unsampled', 'sampled'].map((trace) => [
    `${trace} trace`,
    { group, isInstrumented: true, trace },
    { group, trace },
  ]),
]
const rows = LOADS.flatMap((load) =>
  COMPARISONS.map(([title, ...pair]) => ({ load, title, pair, rounds: [] })),
)

const began = performance.now()
for (let round = 0; rows[0].rounds.length === 0 || performance.now() - began < WARM_UP_MS + RUN_MS; round++) {
  const isWarm = performance.now() - began > WARM_UP_MS
  for (const { load, pair, rounds } of rows) {
    const times = []
    for (const at of round % 2 === 0 ? [0, 1] : [1, 0]) times[at] = await measure(pair[at], load)
    if (isWarm) rounds.push(times)
  }
}
console.log(`CPU time for each call with 100 B, medians of ${rows[0].rounds.length} rounds\n`)
console.log('| call | case | µs | baseline µs | ratio |\n|---|---|---|---|---|')
for (const { load, title, rounds } of rows) {
  const [time, baseline] = [0, 1].map((at) => median(rounds.map((times) => times[at])).toFixed(1))
  const ratio = median(rounds.map(([one, other]) => one / other)).toFixed(2)
  console.log(`| ${load.title} | ${title} | ${time} | ${baseline} | ${ratio} |`)
}
for (const child of [...group, ...(older || [])]) child.disconnect()
