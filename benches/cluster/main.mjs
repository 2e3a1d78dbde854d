// `npm run bench:cluster`: measures members on loopback in a few processes, beside the simulator, and prints tables. `-- --json` prints one
// object per row and nothing else, `-- --small` is a quick run, `-- --members 8,32` picks the sizes, `-- --keys 1000000` sets the keys of
// `state`, `scattered` and `bulk`, `-- --rates 2000` sets the writes a second of `busy`, `-- --only spread,state,scattered,busy,bulk,cost,crash,waits`
// runs these parts, `-- --library DIR` measures `waits` with another built version.
// Other libraries: `npm run bench:peers`.

import { resolve } from 'node:path'
import { choose, machine, ROOT } from '../../scripts/build/tools.mjs'
import { flag, integer, integers, printer, setUp, text } from '../runner.mjs'

const { options } = await setUp({
  json: flag,
  small: flag,
  members: integers,
  only: text,
  keys: integer,
  rates: integers,
  library: text,
})
const { small, members: sizes = small ? [8, 32] : [8, 32, 100], keys = small ? 10_000 : 100_000 } = options
const { simulate } = await import('../../dist/index.js')
const printResult = printer(options.json)
const print = (result, title, ...tables) => printResult(result, `\n${title}`, ...tables)
const say = (line) => process.stderr.write(`  ${line}\n`)
const measure = async (part, ...given) => (await import(`./${part}.mjs`)).measure(...given)

/** Measures the spread of updates and broadcasts in the simulator, with this one-way delay between the members. */
async function simulated(members, delayMs) {
  const options = { members, seed: 1, delayMs, config: { profile: 'lan' } }
  const repetitions = small ? 8 : 30
  const [rumor, broadcast] = await Promise.all([
    simulate({ ...options, scenario: { kind: 'rumor', writes: repetitions, valueBytes: 100 } }),
    simulate({ ...options, scenario: { kind: 'broadcast', broadcasts: repetitions, payloadBytes: 100 } }),
  ])
  const spread = ({ figures }) => ({
    t50Ms: figures.halfMs.median,
    t99Ms: figures.mostMs.median,
    t100Ms: figures.allMs.median,
    lost: figures.late,
  })
  return { update: spread(rumor), broadcast: spread(broadcast), idle: rumor.figures.idle }
}

/** What was sent, as a multiple of the bytes that had to move. */
const withFloor = (figures) => ({ ...figures, ratioToMinimum: figures.bytes / figures.floorBytes })

const PARTS = {
  async spread() {
    const { calibrate } = await import('./spread.mjs')
    const pair = await simulate({ members: 2, scenario: { kind: 'rumor', writes: 200, valueBytes: 100 } })
    const way = await calibrate(small ? 20 : 60)
    const simulatedMs = pair.figures.allMs.median
    const extraMs = Math.max(0, way.otherMs - simulatedMs)
    const oneWay = { ...way, simulatedMs, extraMs }
    const what =
      'One-way latency between two members. The "calibrated" rows add `extraMs` to each simulated hop.'
    print({ row: 'way', ...oneWay }, what, [oneWay])
    const plan = {
      processes: 4,
      repetitions: small ? 8 : 30,
      idleMs: small ? 4_000 : 15_000,
      seconds: small ? 3 : 5,
      rates: small ? [100, 500] : [50, 100, 250, 500, 750, 1_000, 1_250, 1_500, 2_000],
      say,
    }
    for (const members of sizes) {
      const ours = await measure('spread', members, plan)
      const virtual = await simulated(members, 0.3)
      const withWay = await simulated(members, 0.3 + extraMs)
      print(
        { row: 'spread', ...ours, simulated: virtual, simulatedWithWay: withWay },
        `${members} members in ${ours.processes} processes, joined in ${ours.joinMs.toFixed()} ms: latency of 100 B updates and broadcasts, idle load per member, and update throughput`,
        {
          'one update': ours.update,
          'one update, simulated': virtual.update,
          'one update, simulated and calibrated': withWay.update,
          'one broadcast': ours.broadcast,
          'one broadcast, simulated': virtual.broadcast,
          'one broadcast, simulated and calibrated': withWay.broadcast,
        },
        { idle: ours.idle, simulated: virtual.idle },
        ours.ladder,
      )
    }
  },

  async state() {
    const idleMs = small ? 5_000 : 15_000
    const state = await measure('repair', { keys, differing: [1, 10, 1_000], idleMs, say })
    print(
      { row: 'state', ...state },
      `State transfer to four new members, then repair after a partition (${state.members} processes, values of 100 B)`,
      [withFloor(state.fill)],
      state.repairs.map(withFloor),
    )
  },

  async scattered() {
    const scattered = await measure('scattered', { keys: keys * 5, say })
    const title = `Repair of every tenth of ${scattered.keys} keys after a partition (two members, values of 100 B)`
    print({ row: 'scattered', ...scattered }, title, scattered.repairs)
  },

  async busy() {
    const rates = options.rates ?? (small ? [2_000] : [2_000, 15_000, 60_000])
    const repairs = []
    for (const rate of rates)
      repairs.push(await measure('busy', { rate, steadyMs: small ? 5_000 : 20_000, say }))
    const title =
      'Repair of 100 deletes after a partition of 12 s, while one of two members writes keys with a TTL'
    print({ row: 'busy', repairs }, title, repairs)
  },

  async bulk() {
    const bulk = await measure('bulk', { keys, idleMs: small ? 10_000 : 30_000, say })
    const { idle, during, ...copy } = bulk
    print(
      { row: 'bulk', ...bulk },
      "State transfer to a third member (values of 100 B), and the intervals between the sender's heartbeats",
      [withFloor(copy)],
      { idle, 'during the transfer': during },
    )
  },

  async cost() {
    const plan = { seconds: small ? 2 : 5, repetitions: small ? 2 : 5, say }
    const cost = await measure('cost', { members: 8, rate: 500, ...plan })
    print({ row: 'cost', ...cost }, 'CPU time, with one member per process', [cost])
  },

  async crash() {
    for (const members of options.members ?? [3, 8, 32]) {
      const crash = await measure('crash', { members, crashes: small ? 5 : 20, halves: small ? 2 : 5, say })
      const { one, half } = crash
      print(
        { row: 'crash', ...crash },
        `Crash detection among ${members} members, in ms after SIGKILL; ${one.falseDeaths + half.falseDeaths} false deaths`,
        {
          'one killed: first member detects it': one.firstMs,
          'one killed: all members detect it': one.lastMs,
          'half killed: first member detects it': half.firstMs,
          'half killed: all members detect it': half.lastMs,
        },
      )
    }
  },

  async waits() {
    if (process.platform === 'win32')
      return say('`waits` is skipped: Windows cannot pause a process with SIGSTOP')
    const root = resolve(options.library ?? ROOT)
    const kills = small ? 3 : 10
    const waits = await measure('waits', { root, kills, say })
    const title = `Recovery of pending operations, in ms after SIGKILL (${kills} kills)`
    print({ row: 'waits', root, kills, waits }, title, waits)
  },
}

const about = machine()
print(
  { row: 'machine', ...about },
  `${about.text}. All members share these cores, so times are upper bounds. Latencies are medians, from the call in one process to the callback in another.`,
)
for (const part of choose(options.only, Object.keys(PARTS))) await PARTS[part]()
