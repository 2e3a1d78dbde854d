// `npm run test:system -- whole`: runs one application with all features on real processes, under random
// faults. See __test__/system/trials/README.md.
import { randomInt } from 'node:crypto'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import type { Tallies } from './checks/verdict.ts'
import { belowFloors, describeShares, sum } from './floors.ts'
import { drawPlan, EPISODES, isAmong, KINDS, type Plan } from './plan.ts'
import { delayObstacle, install, obstacle, runSandboxed } from './sandbox.ts'
import { TRAITS } from './topology.ts'

const USAGE = `npm run test:system -- whole [OPTIONS]

  --package FILE   a packed library to test, with its addon (default: this repository's build)
  --previous FILE  the packed previous release, for runs with the trait 'mixed'
  --seed N         the seed of the first run; later runs count up (default: random)
  --minutes N      begin new runs for this long, and check their checked shares (default: one run)
  --parallel N     runs at a time (default: 1)
  --episodes N     episodes of faults in each run (default: ${EPISODES})
  --faults A,B     use these kinds instead of drawn ones: none, ${KINDS.join(', ')}
  --traits A,B     use these traits instead of drawn ones: none, ${TRAITS.join(', ')}
  --without A,B    never draw these traits and kinds of fault
`

function refuse(message: string): never {
  process.stderr.write(`${message}\n`)
  process.exit(2)
}

function parse() {
  const text = { type: 'string' } as const
  const options = {
    package: text,
    previous: text,
    seed: text,
    minutes: text,
    parallel: text,
    episodes: text,
    faults: text,
    traits: text,
    without: text,
    help: { type: 'boolean' },
  } as const
  try {
    return parseArgs({ options }).values
  } catch (error) {
    return refuse(`${(error as Error).message}\n\n${USAGE}`)
  }
}

const values = parse()
if (values.help) {
  process.stdout.write(USAGE)
  process.exit(0)
}

function integer(name: 'seed' | 'minutes' | 'parallel' | 'episodes', least: number): number | undefined {
  const text = values[name]
  if (text === undefined) return undefined
  if (!/^\d{1,9}$/.test(text) || Number(text) < least)
    refuse(`--${name} must be an integer from ${least} to 999999999, not '${text}'`)
  return Number(text)
}

function list<T extends string>(name: 'faults' | 'traits' | 'without', known: readonly T[]): T[] | undefined {
  const items = values[name]
    ?.split(',')
    .map((item) => item.trim())
    .filter((item) => item !== 'none')
  for (const item of items ?? [])
    if (!isAmong(known, item)) refuse(`--${name} has no value '${item}'\n\n${USAGE}`)
  return items as T[] | undefined
}

let seed = integer('seed', 0) ?? randomInt(900_000_000)
const until = performance.now() + 60_000 * (integer('minutes', 0) ?? 0)
const [parallel, episodes] = [integer('parallel', 1) ?? 1, integer('episodes', 1)]
const [kinds, traits] = [list('faults', KINDS), list('traits', TRAITS)]
const why = obstacle()
if (why !== undefined) refuse(`cannot run here: ${why}`)

// npm runs a script in the project's root, but the caller's path is relative to the caller's directory.
const [tarball, previous] = [values.package, values.previous].map((file) =>
  file === undefined ? undefined : resolve(process.env.INIT_CWD ?? '.', file),
)
const without = list('without', [...TRAITS, ...KINDS]) ?? []
if (previous === undefined) {
  if (traits?.includes('mixed')) refuse("the trait 'mixed' needs --previous")
  without.push('mixed')
}
if (traits?.includes('delay') ?? !without.includes('delay')) {
  const lack = delayObstacle()
  if (lack !== undefined) refuse(`the trait 'delay' ${lack}\nTo run without it, pass --without delay.`)
}
const options = { kinds, traits, without, episodes }
try {
  drawPlan(seed, options)
} catch (error) {
  refuse((error as Error).message)
}

const repeated = Object.entries({
  package: tarball,
  previous,
  episodes,
  faults: values.faults,
  traits: values.traits,
  without: values.without,
}).flatMap(([name, value]) => (value === undefined ? [] : [` --${name} ${value}`]))
const root = mkdtempSync(join(tmpdir(), 'hearsay-whole-'))
const installed = (name: string, file: string | undefined) =>
  install(join(root, name), file).catch((error: Error) => {
    rmSync(root, { recursive: true })
    return refuse(`cannot install the library: ${error.message}`)
  })
const programs = {
  current: await installed('current', tarball),
  previous: previous && (await installed('previous', previous)),
}
let passed = 0
const failed: number[] = []
const plans: Plan[] = []
const counted: Tallies[] = []

async function work(): Promise<void> {
  do {
    const plan = drawPlan(seed++, options)
    const directory = join(root, String(plan.seed))
    mkdirSync(directory)
    const command = `npm run test:system -- whole --seed ${plan.seed}${repeated.join('')}`
    const { violations, tallies, lines } = await runSandboxed({ plan, programs, directory, command })
    plans.push(plan)
    counted.push(tallies)
    console.log(lines.join('\n'))
    if (violations.length > 0) {
      failed.push(plan.seed)
      console.log(`  history: ${join(directory, 'history.json')}`)
    } else {
      passed++
      rmSync(directory, { recursive: true })
    }
  } while (performance.now() < until)
}

await Promise.all(Array.from({ length: parallel }, work))
if (failed.length === 0) rmSync(root, { recursive: true })
// A single run may have no core at all, so the floors apply only to batches.
const isBatch = values.minutes !== undefined
const low = isBatch ? belowFloors(plans, sum(counted)) : []
if (isBatch) console.log(['checked shares of all runs:', ...describeShares(sum(counted))].join('\n  '))
for (const line of low) console.log(`FAILED: ${line}`)
console.log(
  `${passed} passed, ${failed.length} failed${failed.length > 0 ? `: seeds ${failed.join(', ')}` : ''}`,
)
process.exitCode = failed.length + low.length === 0 ? 0 : 1
