import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { drawPlan, KINDS } from './trials/plan.js'
import { install, obstacle, runSandboxed } from './trials/sandbox.js'

const why = obstacle()
if (why !== undefined) console.log(`the whole-system test is skipped: ${why}`)
const sandboxed = why === undefined ? test : test.skip

test('a seed determines its plan, and the plans of 300 seeds have every kind of fault', (t) => {
  t.deepEqual(drawPlan(7), drawPlan(7))
  const plans = Array.from({ length: 300 }, (_, seed) => drawPlan(seed))
  const kinds = plans
    .flatMap(({ episodes }) => episodes)
    .flatMap(({ condition, event, interrupt }) => [condition?.kind, event?.kind, interrupt && 'interrupt'])
  t.deepEqual(
    KINDS.filter((kind) => !kinds.includes(kind)),
    [],
  )
  t.true(plans.some(({ episodes }) => episodes.length === 0))
})

sandboxed(
  'all features keep their guarantees together through crashes, deployments, pauses and partitions',
  async (t) => {
    // Deadlines grow with the time that the processes wait for a CPU.
    t.timeout(1_800_000)
    const root = mkdtempSync(join(tmpdir(), 'hearsay-whole-'))
    t.teardown(() => rmSync(root, { recursive: true }))
    const directory = join(root, 'run')
    mkdirSync(directory)
    const [seed, kinds] = [5924, ['rolling', 'seeds', 'all', 'pause', 'partition']]
    const plan = drawPlan(seed, { kinds, episodes: kinds.length })
    const command = `npm run test:system -- whole --seed ${seed} --faults ${kinds} --episodes ${kinds.length}`
    const { violations, checked, lines } = await runSandboxed({
      plan,
      program: await install(root),
      directory,
      command,
    })
    t.is(violations.length, 0, lines.join('\n'))
    const guarantees = [
      'Last writer wins',
      'Convergence',
      'watch',
      'Atomic update',
      'Fenced write',
      'lock: mutual exclusion',
      'claim',
      'Counters',
      'broadcast',
      'request',
      'Cache',
    ]
    t.deepEqual(
      guarantees.filter((guarantee) => !checked[guarantee]),
      [],
    )
  },
)
