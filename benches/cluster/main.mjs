// `npm run bench -- cluster`: measures members on loopback in a few processes, and prints tables. `--json` prints one
// object per row and nothing else, `--small` is a quick run, `--members 8,32` picks the sizes, `--keys 1000000` sets the keys of
// `state`, `scattered` and `bulk`, `--rates 2000` sets the writes a second of `busy`, `--only state,scattered,busy,bulk,cost,crash,waits`
// runs these parts, `--library DIR` measures `waits` with another built version.
// Other libraries: `npm run bench -- peers`.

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
const { small, keys = small ? 10_000 : 100_000 } = options
const printResult = printer(options.json)
const print = (result, title, ...tables) => printResult(result, `\n${title}`, ...tables)
const say = (line) => process.stderr.write(`  ${line}\n`)
const measure = async (part, ...given) => (await import(`./${part}.mjs`)).measure(...given)

/** What was sent, as a multiple of the bytes that had to move. */
const withFloor = (figures) => ({ ...figures, ratioToMinimum: figures.bytes / figures.floorBytes })

const PARTS = {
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
  `${about.text}. All members share these cores, so times are upper bounds.`,
)
for (const part of choose(options.only, Object.keys(PARTS))) await PARTS[part]()
