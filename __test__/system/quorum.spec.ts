// Produces the table in docs/production/quorum.md on real processes. With HEARSAY_UPDATE=1, it writes the table there.
import { readFileSync, writeFileSync } from 'node:fs'
import test from 'ava'
import {
  type Cell,
  type Comparison,
  describe,
  describeWaits,
  type Outcome,
  regressions,
  render,
  slowerCells,
} from './quorum/cells.js'
import { EVENTS } from './quorum/events.js'
import { runTable, select } from './quorum/table.js'
import { obstacle } from './trials/sandbox.js'

const PAGE = new URL('../../docs/production/quorum.md', import.meta.url)
const TABLE = /^\| event \|.*(\n\|.*)*/m

const USUAL: Outcome = {
  remedies: [],
  lost: { updates: 0, writes: 1, deletes: 0 },
  isStateLost: false,
  seconds: { ready: 1, lock: 1, update: 40 },
}

type Change = Partial<Outcome> | string

/** A table in which one cell differs from the others in its row and column. */
const tableWith = (outcome: Change): Cell[] => [
  { row: 'Crash', column: '2 hosts', outcome: USUAL },
  { row: 'Reboot', column: '1 host', outcome: USUAL },
  {
    row: 'Reboot',
    column: '2 hosts',
    outcome: typeof outcome === 'string' ? outcome : { ...USUAL, ...outcome },
  },
]

const run = (before: Change, now: Change): Comparison => [tableWith(now), tableWith(before)]

test('the comparison lists each kind of regression, and no improvement or small delay', (t) => {
  const { lost, seconds } = USUAL
  const worse: Record<string, Partial<Outcome>> = {
    'loses 1 updates instead of 0': { lost: { ...lost, updates: 1 } },
    'loses 2 writes instead of 1': { lost: { ...lost, writes: 2 } },
    'loses 1 deletes instead of 0': { lost: { ...lost, deletes: 1 } },
    'newly needs an operator: recover': { remedies: ['recover'] },
    'ready waits 6.0 s instead of 1.0 s': { seconds: { ...seconds, ready: 6 } },
    'lock waits 6.0 s instead of 1.0 s': { seconds: { ...seconds, lock: 6 } },
    'update waits 55.0 s instead of 40.0 s': { seconds: { ...seconds, update: 55 } },
  }
  for (const [text, outcome] of Object.entries(worse)) {
    t.deepEqual(regressions([run({}, outcome)]), [`Reboot | 2 hosts: ${text}`])
    t.deepEqual(regressions([run(outcome, {})]), [], text)
    t.deepEqual(regressions([run(outcome, outcome)]), [], text)
  }
  t.is(regressions([run({ remedies: ['force-leave'] }, { remedies: ['recover'] })]).length, 1)
  t.deepEqual(regressions([run({}, { seconds: { ready: 4, lock: 4, update: 50 } })]), [])
})

test('the comparison lists a cell that fails on either package', (t) => {
  for (const earlier of [{}, 'stuck'])
    t.deepEqual(regressions([run(earlier, 'stuck')]), ['Reboot | 2 hosts: fails: stuck'])
  t.regex(regressions([run('stuck', {})]).join(), /^Reboot \| 2 hosts: not compared.*stuck$/)
})

test('a further run can clear a longer wait, but no other regression', (t) => {
  const [usual, slow] = [run({}, {}), run({}, { seconds: { ...USUAL.seconds, lock: 9 } })]
  t.deepEqual(slowerCells([slow]), ['Reboot | 2 hosts:'])
  t.deepEqual(regressions([slow, slow]), ['Reboot | 2 hosts: lock waits 9.0, 9.0 s instead of 1.0, 1.0 s'])
  t.deepEqual(regressions([slow, usual]), [])
  for (const change of ['stuck', { remedies: ['recover'] }, { lost: { ...USUAL.lost, updates: 1 } }])
    t.is(regressions([usual, run({}, change), usual]).length, 1)
})

test('a selected cell runs with the events that lead to it', (t) => {
  t.deepEqual(
    select(['Full stop and start | 2 hosts,']).map(({ events, setups }) => [
      events.map(({ title }) => title),
      setups,
    ]),
    [[['Rolling restart', 'Full stop and start'], [{ hosts: 2, storage: true }]]],
  )
})

const why = obstacle()
if (why !== undefined) console.log(`the table of restarts and failures is skipped: ${why}`)
const sandboxed = why === undefined ? test : test.skip

sandboxed('restarts and failures on one, two and three hosts have the documented results', async (t) => {
  t.timeout(900_000)
  const [cells = []] = await runTable('manual')
  const rows = EVENTS.map(({ title }) => title)
  t.log(render(rows, cells, describeWaits))
  const table = render(rows, cells, describe)
  const page = readFileSync(PAGE, 'utf8')
  if (process.env.HEARSAY_UPDATE === '1')
    writeFileSync(
      PAGE,
      page.replace(TABLE, () => table),
    )
  else t.is(table, TABLE.exec(page)?.[0] ?? '')
})
