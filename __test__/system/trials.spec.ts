import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import type { Tallies } from './trials/checks/verdict.ts'
import { describeShares, sum } from './trials/floors.ts'
import { drawPlan, KINDS } from './trials/plan.ts'
import { install, obstacle, runSandboxed } from './trials/sandbox.ts'
import { isSeed, roundTripMs, skewMs, type Topology, type Trait, wholePods } from './trials/topology.ts'

const why = obstacle()
if (why !== undefined) console.log(`the whole-system test is skipped: ${why}`)
const sandboxed = why === undefined ? test : test.skip

const plans = Array.from({ length: 300 }, (_, seed) => drawPlan(seed))

test('a seed determines its plan, and the plans of 300 seeds have every kind of fault', (t) => {
  t.deepEqual(drawPlan(7), drawPlan(7))
  const kinds = plans
    .flatMap(({ episodes }) => episodes)
    .flatMap(({ condition, event, interrupt }) => [condition?.kind, event?.kind, interrupt && 'interrupt'])
  t.deepEqual(
    KINDS.filter((kind) => !kinds.includes(kind)),
    [],
  )
  t.true(plans.some(({ episodes }) => episodes.length === 0))
})

test('the plans of 300 seeds have every trait, and stay within what the manual allows', (t) => {
  const has: Record<Trait, (topology: Topology) => boolean> = {
    mixed: ({ older }) => older.length > 0,
    delay: (topology) => roundTripMs(topology) > 350,
    large: ({ hosts }) => hosts.length === 12,
    workers: (topology) => topology.pods.some((pod, slot) => pod !== slot && isSeed(topology, slot)),
    zones: ({ zones }) => zones === 3,
    function: ({ seedsBy }) => seedsBy === 'function',
    dns: ({ seedsBy }) => seedsBy === 'dns',
    local: ({ profile }) => profile === 'local',
    wan: ({ profile }) => profile === 'wan',
    skew: (topology) => skewMs(topology) === 9_000,
    lockless: ({ locks }) => !locks,
    web: ({ web }) => web,
  }
  for (const [trait, isIn] of Object.entries(has))
    t.true(
      plans.some(({ topology }) => isIn(topology)),
      trait,
    )
  for (const { seed, topology, episodes } of plans) {
    const { hosts, older } = topology
    t.true(hosts.length <= 12 && older.length < hosts.length && skewMs(topology) < 10_000, `seed ${seed}`)
    t.true(roundTripMs(topology) <= 400, `seed ${seed}`)
    for (const { kind, slots } of episodes.flatMap((episode) => Object.values(episode)))
      if (['partition', 'link', 'loss', 'disk', 'host', 'lost'].includes(kind))
        t.is(wholePods(topology, slots).length, slots.length, `seed ${seed}: ${kind} splits no pod`)
  }
  t.throws(() => drawPlan(7, { traits: ['local', 'wan'] }), { message: /no cluster can have/ })
})

test('most plans with a seed function restart a member during a DNS outage, unless that fault is left out', (t) => {
  const count = (without: string[]) =>
    Array.from({ length: 100 }, (_, seed) => drawPlan(seed, { traits: ['function'], without })).filter(
      ({ episodes }) =>
        episodes.some(({ condition, event }) => condition?.kind === 'dns' && event?.kind === 'crash'),
    ).length
  t.true(count([]) > 80)
  t.is(count(['dns']), 0)
})

/** The checks that the short run must make on time. A busy machine excuses some, and the run is then repeated. */
const ENOUGH: Record<string, number> = {
  'lock: lease renewal, beside a fault': 10,
  'lead: stable leader, beside a fault': 3,
  'lock: lease renewal, at rest': 3,
  'Sessions, beside a fault': 30,
  'Sessions, after a restart': 30,
  'Last writer wins': 100,
  Convergence: 1,
  watch: 100,
  'Atomic update': 100,
  'Visibility of an update': 30,
  'Fenced write': 30,
  'lock: mutual exclusion': 100,
  claim: 10,
  Counters: 30,
  broadcast: 100,
  request: 100,
  Cache: 100,
  'Cache: one load': 5,
  ring: 10,
  spread: 100,
}
const RUNS_MAX = 4

sandboxed(
  'all features keep their guarantees together through crashes, deployments, pauses and partitions',
  async (t) => {
    // Deadlines grow with the time that the processes wait for a CPU.
    t.timeout(1_800_000)
    const root = mkdtempSync(join(tmpdir(), 'hearsay-whole-'))
    t.teardown(() => rmSync(root, { recursive: true }))
    const programs = { current: await install(root) }
    // Three members, and faults that outlast a lease.
    const [seed, kinds] = [327_198, ['rolling', 'crash', 'all', 'pause', 'partition']]
    const plan = drawPlan(seed, { kinds, traits: ['web'], episodes: kinds.length })
    // At full pace, the fastest loops make many times the checks of `ENOUGH`.
    plan.topology.pauseMinMs = 500
    const command = `npm run test:system -- whole --seed ${seed} --traits web --faults ${kinds} --episodes ${kinds.length}`
    let total: Tallies = {}
    const lacking = () =>
      Object.keys(ENOUGH).filter((name) => (total[name]?.checked ?? 0) < (ENOUGH[name] as number))
    for (let n = 0; n < RUNS_MAX && lacking().length > 0; n++) {
      const directory = mkdtempSync(join(root, 'run-'))
      const { violations, tallies, lines } = await runSandboxed({ plan, programs, directory, command })
      t.is(violations.length, 0, lines.join('\n'))
      total = sum([total, tallies])
    }
    t.deepEqual(lacking(), [], describeShares(total).join('\n'))
  },
)
