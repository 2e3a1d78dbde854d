// `npm run bench -- tracing [FOLDER]`: the CPU time that tracing adds to a call, summed over three processes on loopback that run the
// OpenTelemetry SDK without an exporter. The cases take turns, and each ratio is the median over the rounds. With FOLDER (an older package
// with `dist/` and `native/`), it also compares uninstrumented calls with that version. Takes about 50 s.

import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { ROOT } from '../../scripts/build/tools.mjs'
import { Fleet } from '../fleet.mjs'
import { inTurn, setUp, startTable, text } from '../runner.mjs'

const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url))
/** Rounds in the first period only warm up the JIT compiler. */
const WARM_UP_MS = 10_000
const RUN_MS = 35_000
const LOADS = [
  { title: 'request', kind: 'request', turns: 100, each: 1 },
  { title: 'broadcast, 1 per trace', kind: 'broadcast', turns: 200, each: 1 },
  { title: 'broadcast, 100 per trace', kind: 'broadcast', turns: 10, each: 100 },
]

async function startGroup(folder) {
  const group = new Fleet()
  const entry = pathToFileURL(join(folder, 'dist/index.js')).href
  let seeds = []
  for (const name of ['a', 'b', 'c']) {
    // The measured CPU time includes the IPC messages, so the figures depend on their encoding.
    const member = group.add(new MemberProcess(name, MEMBER, {}, { serialization: 'json' }))
    seeds = [await member.call('start', { entry, name, seeds })]
  }
  return group
}

/** Microseconds of CPU time for each call, in all processes of a group. */
async function measure({ group, isInstrumented, trace }, load) {
  await group.all('prepare', { isInstrumented })
  await group.processes[0].call('run', { ...load, trace })
  const calls = load.turns * load.each
  const used = await group.all('used', load.kind === 'broadcast' ? calls : 0)
  return used.reduce((sum, one) => sum + one) / calls
}

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1]

const { positionals } = await setUp({}, text)
const [olderDirectory] = positionals
const group = await startGroup(ROOT)
const older = olderDirectory ? await startGroup(resolve(olderDirectory)) : undefined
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
    for (const at of inTurn([0, 1], round)) times[at] = await measure(pair[at], load)
    if (isWarm) rounds.push(times)
  }
}
console.log(`CPU time for each call with 100 B, medians of ${rows[0].rounds.length} rounds\n`)
const printRow = startTable('call', 'case', 'µs', 'baseline µs', 'ratio')
for (const { load, title, rounds } of rows) {
  const [time, baseline] = [0, 1].map((at) => median(rounds.map((times) => times[at])).toFixed(1))
  const ratio = median(rounds.map(([one, other]) => one / other)).toFixed(2)
  printRow(load.title, title, time, baseline, ratio)
}
await Promise.all([group.stop(), older?.stop()])
