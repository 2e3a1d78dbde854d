import { readFileSync } from 'node:fs'
import test from 'ava'
import type { Tallies } from './checks/verdict.js'
import { belowFloors, exercisedBy, FLOORS, sum } from './floors.js'
import { drawPlan } from './plan.js'

const planWith = (...traits: string[]) => drawPlan(7, { traits, kinds: ['crash'] })
const [plain, web] = [planWith(), planWith('web')]
const whole: Tallies = Object.fromEntries(exercisedBy(plain).map((name) => [name, { checked: 10 }]))

test('a batch fails if too few checks of a guarantee were made on time', (t) => {
  t.deepEqual(belowFloors([plain], whole), [])
  for (const status of ['postponed', 'starved', 'cancelled'])
    t.regex(
      belowFloors([plain], sum([whole, { 'lock: lease renewal': { [status]: 90 } }])).join('\n'),
      /^"lock: lease renewal" has a checked share of 10%, below its floor of \d+%$/,
    )
})

test('a batch fails if it has no check of a guarantee that it exercises, or no floor for one', (t) => {
  t.regex(belowFloors([plain, web], whole).join('\n'), /"Sessions" has a checked share of 0%/)
  t.deepEqual(belowFloors([plain], { ...whole, new: { checked: 1 } }), ['"new" has no floor'])
})

test('every drawn plan with a web server and faults exercises sessions after a restart', (t) => {
  const plans = Array.from({ length: 200 }, (_, seed) => drawPlan(seed))
  for (const plan of plans.filter(({ topology, episodes }) => topology.web && episodes.length > 0))
    t.true(exercisedBy(plan).includes('Sessions, after a restart'), `seed ${plan.seed}`)
})

test('the manual states every floor', (t) => {
  const page = readFileSync(
    new URL('../../../docs/contributors/whole-system-test.md', import.meta.url),
    'utf8',
  )
  const stated = [...page.matchAll(/^\| (\d+)% \| (.+) \|$/gm)].flatMap(([, percent, names = '']) =>
    names.split('; ').map((name) => [name, Number(percent)]),
  )
  t.deepEqual(
    Object.fromEntries(stated),
    Object.fromEntries(Object.entries(FLOORS).map(([name, [floor]]) => [name, floor])),
  )
})
