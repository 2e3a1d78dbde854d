// Produces the table in docs/reference/restarts.md on real processes. With HEARSAY_UPDATE=1, it writes the table there.
import { readFileSync, writeFileSync } from 'node:fs'
import test from 'ava'
import {
  type Cell,
  type Comparison,
  cellsToRepeat,
  describe,
  describeMeasurements,
  type Outcome,
  regressions,
  render,
  withSteps,
} from './quorum/cells.ts'
import { EVENTS } from './quorum/events.ts'
import { countLate } from './quorum/observer.ts'
import { runTable, select } from './quorum/table.ts'
import { obstacle } from './trials/sandbox.ts'

const PAGE = new URL('../../docs/reference/restarts.md', import.meta.url)
const TABLE = /^\| event \|.*(\n\|.*)*/m

const USUAL: Outcome = {
  remedies: [],
  lost: { updates: 0, writes: 1, deletes: 0 },
  isStateLost: false,
  late: [1, 0],
  hasSource: false,
  seconds: { leave: 0, start: 1, join: 1, ready: 1, lock: 1, update: 40 },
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
    'lacks 2 changes at ready() instead of 1': { late: [1, 1] },
    'leave waits 5.0 s instead of 0.0 s': { seconds: { ...seconds, leave: 5 } },
    'start waits 6.0 s instead of 1.0 s': { seconds: { ...seconds, start: 6 } },
    'join waits 6.0 s instead of 1.0 s': { seconds: { ...seconds, join: 6 } },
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
  t.deepEqual(regressions([run({}, { seconds: { ...seconds, ready: 4, lock: 4, update: 50 } })]), [])
})

test('the comparison lists a cell that fails on either package', (t) => {
  for (const earlier of [{}, 'stuck'])
    t.deepEqual(regressions([run(earlier, 'stuck')]), ['Reboot | 2 hosts: fails: stuck'])
  t.regex(regressions([run('stuck', {})]).join(), /^Reboot \| 2 hosts: not compared.*stuck$/)
})

test('a further run can clear a longer wait, but no failure, remedy or loss', (t) => {
  const [usual, slow] = [run({}, {}), run({}, { seconds: { ...USUAL.seconds, lock: 9 } })]
  t.deepEqual(cellsToRepeat([slow]), ['Reboot | 2 hosts:'])
  t.deepEqual(regressions([slow, slow]), ['Reboot | 2 hosts: lock waits 9.0, 9.0 s instead of 1.0, 1.0 s'])
  t.deepEqual(regressions([slow, usual]), [])
  for (const change of ['stuck', { remedies: ['recover'] }, { lost: { ...USUAL.lost, updates: 1 } }])
    t.is(regressions([usual, run({}, change), usual]).length, 1)
})

test('a change is late if it is from before the event, and arrives after ready()', (t) => {
  const before = { marks: ['old', 'lost'], keys: ['old', 'lost'] }
  const after = { marks: ['old', 'new'], keys: ['old', 'new', 'returned'] }
  const late = (marks: string[], keys: string[]) =>
    countLate(before, ['deleted', 'returned'], { marks, keys }, after)
  t.is(late(['old'], ['old', 'returned']), 0)
  t.is(late([], ['old']), 1)
  t.is(late(['old'], []), 1)
  t.is(late([], ['deleted']), 3)
})

test('a further run clears a premature ready() only in a cold start', (t) => {
  const [usual, cold] = [run({}, {}), run({}, { late: [4, 0] })]
  t.deepEqual(cellsToRepeat([cold]), ['Reboot | 2 hosts:'])
  t.is(regressions([cold, cold, cold]).length, 1)
  t.deepEqual(regressions([cold, usual]), [])
  t.deepEqual(regressions([run({}, { late: [4, 0], hasSource: true }), usual]), [
    'Reboot | 2 hosts: lacks 4, 1 changes at ready() instead of 1, 1',
  ])
})

test('data that the earlier package had lost causes no regression', (t) => {
  const losing = (writes: number) => ({ lost: { ...USUAL.lost, writes } })
  t.deepEqual(regressions([run(losing(3), { late: [3, 2] })]), [])
  t.is(regressions([run(losing(3), { late: [4, 0] })]).length, 1)
  const emptied = { ...losing(3), isStateLost: true }
  t.deepEqual(regressions([run({ isStateLost: true }, emptied)]), [])
  t.is(regressions([run({}, emptied)]).length, 1)
})

test('the waits and late changes of every step count for its event', (t) => {
  const step = { ...USUAL, late: [3], seconds: { ...USUAL.seconds, leave: 9 } }
  t.deepEqual(withSteps({ ...USUAL, hasSource: true }, [step]), { ...step, late: [3, 1, 0] })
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
  t.log(render(rows, cells, describeMeasurements))
  const table = render(rows, cells, describe)
  const page = readFileSync(PAGE, 'utf8')
  if (process.env.HEARSAY_UPDATE === '1')
    writeFileSync(
      PAGE,
      page.replace(TABLE, () => table),
    )
  else t.is(table, TABLE.exec(page)?.[0] ?? '')
})
