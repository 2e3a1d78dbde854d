import test from 'ava'
import { topologyWith } from './checks/fixture.ts'
import type { Tallies } from './checks/verdict.ts'
import { belowFloors, exercisedBy, FLOORS, sum } from './floors.ts'
import { drawPlan, type Plan } from './plan.ts'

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

const restarting = (...kinds: ('crash' | 'all')[]): Plan => ({
  ...web,
  topology: topologyWith({}),
  episodes: kinds.map((kind) => ({ event: { kind, slots: [1], ms: 0 } })),
})

test('no floor lets a checker excuse all of its checks', (t) => {
  const plans = [restarting('crash', 'crash'), drawPlan(7, { kinds: ['quota', 'backup'] })]
  const all: Tallies = Object.fromEntries(Object.keys(FLOORS).map((name) => [name, { checked: 1 }]))
  for (const name of Object.keys(FLOORS))
    for (const tally of [{}, { postponed: 1, starved: 1, cancelled: 1 }])
      t.is(belowFloors(plans, { ...all, [name]: tally }).length, 1, name)
})

test('the drawn faults cannot fail the floors of checks among faults', (t) => {
  t.deepEqual(
    belowFloors([plain], sum([whole, { 'Cache: one load, among faults': { postponed: 9_000 } }])),
    [],
  )
  for (const plan of [restarting('crash'), restarting('crash', 'all', 'crash')])
    t.false(exercisedBy(plan).includes('Sessions, after a restart among faults'))
})

test('every drawn plan with a web server and faults exercises sessions after a restart', (t) => {
  const plans = Array.from({ length: 200 }, (_, seed) => drawPlan(seed))
  for (const plan of plans.filter(({ topology, episodes }) => topology.web && episodes.length > 0))
    t.true(exercisedBy(plan).includes('Sessions, after a restart'), `seed ${plan.seed}`)
})
