import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import test, { type ExecutionContext } from 'ava'
import { run } from '../../scripts/build/tools.mjs'

const script = fileURLToPath(new URL('./netns/main.mjs', import.meta.url))
const built = fileURLToPath(new URL('../../dist/index.js', import.meta.url))

interface Step {
  step: string
  ok?: boolean
  skipped?: string
  members?: number
}

const lines = (text: string): Step[] =>
  text
    .split('\n')
    .filter((line) => line.startsWith('{'))
    .map((line) => JSON.parse(line))

/** Why namespaces cannot be made here. */
function obstacle(): string | undefined {
  if (!existsSync(built)) return 'dist is missing: npm run setup'
  const probe = spawnSync(process.execPath, [script, '--probe'], { encoding: 'utf8' })
  if (probe.status === 0) return undefined
  return lines(probe.stdout)[0]?.skipped ?? `the probe ended with ${probe.status}: ${probe.stderr.trim()}`
}

async function runSteps(args: string[]): Promise<{ code: number; steps: Step[]; output: string }> {
  const { code, stdout, output } = await run([process.execPath, script, ...args], { quiet: true })
  return { code, steps: lines(stdout), output }
}

const why = obstacle()
const title =
  'five processes in network namespaces: split, one-way cut, loss, kill and leave, stop, another address'
const inNamespaces = (title: string, act: (t: ExecutionContext) => Promise<void>): void =>
  why === undefined ? test(title, act) : test.skip(`${title} (skipped: ${why})`, act)

inNamespaces(title, async (t) => {
  t.timeout(110_000)
  const { code, steps, output } = await runSteps(['--short', '--members', '5'])
  t.deepEqual(
    steps.filter((step) => step.ok !== true),
    [],
    output,
  )
  t.is(steps.length, 8)
  t.is(code, 0)
  const left = spawnSync('ip', ['netns', 'list'], { encoding: 'utf8' }).stdout
  t.notRegex(left, new RegExp(`hearsay-${process.pid}`))
})

inNamespaces('members bound to all addresses find each other on the networks that people have', async (t) => {
  t.timeout(600_000)
  const { code, steps, output } = await runSteps(['--networks', '--short'])
  t.deepEqual(
    steps.filter((step) => step.ok !== true),
    [],
    output,
  )
  t.true(steps.length >= 10)
  t.is(code, 0)
})

inNamespaces('nobody acts for a cluster that it cannot see, and whatever can run comes up', async (t) => {
  t.timeout(900_000)
  const { code, steps, output } = await runSteps(['--starts', '--short'])
  t.deepEqual(
    steps.filter((step) => step.ok !== true),
    [],
    output,
  )
  t.true(steps.length >= 14)
  t.is(code, 0)
})

inNamespaces('a lock has one holder when an address is reused or firewalls reject a newcomer', async (t) => {
  t.timeout(300_000)
  const { code, steps, output } = await runSteps(['--exits', '--short'])
  t.deepEqual(
    steps.filter((step) => step.ok !== true),
    [],
    output,
  )
  t.is(steps.length, 7)
  t.is(code, 0)
})

test('without the rights the run is skipped: it says why, and ends with 0', (t) => {
  const nobody = process.getuid?.() === 0 ? { uid: 65_534 } : {}
  const skipped = spawnSync(process.execPath, [script], { encoding: 'utf8', ...nobody })
  const [line, ...rest] = lines(skipped.stdout)
  t.regex(line?.skipped ?? '', /^(not root|no network namespaces on \w+)$/, skipped.stderr)
  t.deepEqual([skipped.status, rest], [0, []])
  t.is(spawnSync(process.execPath, [script, '--probe'], { ...nobody }).status, 2)
})
