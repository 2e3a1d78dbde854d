// @ts-check
// Runs parts of a tier, counts their tests, and measures their builds and files.
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { takeBuildTimes } from '../build/setup.mjs'
import { ROOT, run, temporary, tools } from '../build/tools.mjs'
import { isUnchanged } from './changes.mjs'
import { childCpuMeter } from './cpu-time.cjs'
import { succeeds } from './parts.mjs'
import { showBuilding, showFinished, showRunning } from './progress.mjs'
import { LOGS } from './report.mjs'

/** @import { Part } from './parts.mjs' */
/** @import { Row, Time } from './report.mjs' */

/** Has a file for each part, to which ava and its test processes append their results. */
const RECORDS = temporary('records')

const CARGO_PROGRESS = /^ +(Compiling|Checking|Downloading|Downloaded) .*\n/gm

const withCpuTime = childCpuMeter()

/** @type {(began: number) => number} */
const secondsSince = (began) => (performance.now() - began) / 1_000

/** @type {(name: string, fields: Partial<Row>) => Row} */
export const row = (name, fields) => ({
  ...{ name, passed: 0, failed: 0, skipped: 0, seconds: 0, reports: [], builds: [], files: [] },
  ...fields,
})

/**
 * Runs a part and counts its tests. If it fails without naming a failed test, that is one failure.
 *
 * @param {string} name
 * @param {Part} part
 * @param {NodeJS.ProcessEnv} env
 * @returns {Promise<Row>}
 */
async function runPart(name, part, env) {
  const { line, compile, component, hint, yields = false } = part
  if (component !== undefined && !(await succeeds([...tools.cargo, component, '--version'])))
    await run(['rustup', 'component', 'add', name], { toStderr: true })
  /** @type {Time[]} */
  const builds = []
  const began = performance.now()
  if (compile !== undefined) {
    // The part itself reports a failure.
    await run(compile, { quiet: true, silent: true, yields })
    builds.push({ name: `Rust tests of the part ${name}`, seconds: secondsSince(began) })
  }
  const selected = part.select === undefined ? [] : await part.select()
  if (selected === undefined) return row(name, { skipped: 1 })

  const [log, records] = [join(ROOT, LOGS, `${name}.log`), join(RECORDS, name)]
  mkdirSync(join(ROOT, LOGS), { recursive: true })
  for (const file of [log, records]) writeFileSync(file, '')
  const results = () => part.results?.(readFileSync(log, 'utf8'), readFileSync(records, 'utf8'))
  showRunning(name, () => results() ?? {})
  const { code, output } = await run([...line, ...selected], {
    quiet: true,
    onOutput: (text) => appendFileSync(log, text),
    yields,
    env: { ...env, HEARSAY_TEST_RECORDS: records },
  })

  const seconds = secondsSince(began)
  const result = row(name, {
    ...(results() ?? { passed: Number(code === 0) }),
    seconds,
    builds: part.isBuild ? [{ name, seconds }] : builds,
  })
  if (code !== 0 || result.passed + result.skipped === 0) result.failed ||= 1
  if (result.failed > 0 && result.reports.length === 0) {
    const reason = code === 0 ? 'ran no tests' : `exited with ${code}`
    result.reports.push([name, hint ?? reason, output.replace(CARGO_PROGRESS, '')].join('\n'))
  }
  return result
}

/** @type {(name: string, part: Part) => Promise<Row>} */
async function setUpAndRun(name, part) {
  showBuilding(name)
  let env
  try {
    env = (await part.needs?.()) ?? {}
  } catch (error) {
    // Without its set-up, the part would test an old addon or none.
    const reports = [`set-up of ${name}\n${error instanceof Error ? error.message : error}`]
    return row(name, { failed: 1, reports })
  }
  const builds = takeBuildTimes()
  const result = await runPart(name, part, env)
  return { ...result, builds: [...builds, ...result.builds] }
}

/** @type {(parts: [string, Part][], since?: string) => Promise<Row[]>} */
async function runInOrder(parts, since) {
  const rows = []
  for (const [name, part] of parts) {
    const isSkipped =
      since !== undefined && part.inputs !== undefined && (await isUnchanged(since, part.inputs))
    const result = isSkipped
      ? row(name, { skipped: 1, unchangedSince: since })
      : await withCpuTime(() => setUpAndRun(name, part))
    showFinished(result)
    rows.push(result)
  }
  return rows
}

/** @type {(entry: [string, Part]) => string} */
const laneOf = ([name, { isForeground, hasOwnLane }]) =>
  hasOwnLane ? name : isForeground ? 'foreground' : 'background'

/**
 * Runs the foreground parts, which mostly wait for timers and sockets, beside the others, which mostly compute.
 *
 * @param {[string, Part][]} parts
 * @param {string} [since] a commit; a part whose inputs have not changed since then is skipped
 * @returns {Promise<Row[]>} in the order of `parts`
 */
export async function runParts(parts, since) {
  const lanes = [...new Set(parts.map(laneOf))].map((lane) => parts.filter((one) => laneOf(one) === lane))
  const rows = (await Promise.all(lanes.map((lane) => runInOrder(lane, since)))).flat()
  return parts.flatMap(([name]) => rows.filter((one) => one.name === name))
}
