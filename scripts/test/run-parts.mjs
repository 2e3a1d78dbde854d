// @ts-check
// Runs parts of a tier, counts their tests, and measures their builds and files.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { takeBuildTimes } from '../build/setup.mjs'
import { run, temporary, tools } from '../build/tools.mjs'
import { programTimes } from './cargo-output.mjs'
import { succeeds } from './parts.mjs'

/** @import { Part } from './parts.mjs' */
/** @import { Row, Time } from './report.mjs' */

/** Has a file for each part, to which its test processes append their times. */
const TIMES = temporary('times')

/** ava prints such a line for each hook that passes. */
const PASSED_HOOK = /^# .* hook for .*\n/gm

/** @type {(began: number) => number} */
const secondsSince = (began) => (performance.now() - began) / 1_000

/** @type {(text: string, pattern?: RegExp) => number} */
const sum = (text, pattern) =>
  pattern === undefined
    ? 0
    : [...text.matchAll(pattern)].reduce((total, [, count]) => total + Number(count), 0)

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
  const { line, compile, component, hint, isForeground = false, yields = false } = part
  if (component !== undefined && !(await succeeds([...tools.cargo, component, '--version'])))
    await run(['rustup', 'component', 'add', name], { toStderr: true })
  /** @type {Time[]} */
  const builds = []
  const began = performance.now()
  if (compile !== undefined) {
    // The part itself reports a failure.
    await run(compile, { quiet: true, silent: true, yields: true })
    builds.push({ name: `Rust tests of the part ${name}`, seconds: secondsSince(began) })
  }
  const selected = part.select === undefined ? [] : await part.select()
  if (selected === undefined) return row(name, { skipped: 1 })

  const times = join(TIMES, name)
  writeFileSync(times, '')
  const heading = `\n--- ${name}\n`
  if (isForeground) process.stderr.write(heading)
  const options = {
    quiet: true,
    collect: isForeground,
    hides: PASSED_HOOK,
    yields,
    env: { ...env, HEARSAY_TEST_TIMES: times },
  }
  const { code, output } = await run([...line, ...selected], options)
  if (!isForeground) process.stderr.write(`${heading}${output}---\n`)
  if (code !== 0 && hint !== undefined) process.stderr.write(`${hint}\n`)

  const seconds = secondsSince(began)
  const passed = part.passed === undefined ? Number(code === 0) : sum(output, part.passed)
  const [failed, skipped] = [sum(output, part.failed), sum(output, part.skipped)]
  const avaFiles = readFileSync(times, 'utf8').match(/.+/g) ?? []
  return row(name, {
    passed,
    failed: Math.max(failed, Number(code !== 0 || passed + failed + skipped === 0)),
    skipped,
    seconds,
    reports: (part.failure && output.match(part.failure)) ?? [],
    builds: part.isBuild ? [{ name, seconds }] : builds,
    files: [...avaFiles.map((text) => JSON.parse(text)), ...programTimes(output)],
  })
}

/**
 * Runs the set-up of each part, and then the part.
 *
 * @param {[string, Part][]} parts
 * @returns {Promise<Row[]>}
 */
async function runInOrder(parts) {
  const rows = []
  for (const [name, part] of parts) {
    let env
    try {
      env = (await part.needs?.()) ?? {}
    } catch (error) {
      // Without its set-up, the part would test an old addon or none.
      process.stderr.write(`set-up of ${name}: ${error instanceof Error ? error.message : error}\n`)
      rows.push(row(name, { failed: 1 }))
      continue
    }
    const builds = takeBuildTimes()
    const result = await runPart(name, part, env)
    rows.push({ ...result, builds: [...builds, ...result.builds] })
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
 * @returns {Promise<Row[]>} in the order of `parts`
 */
export async function runParts(parts) {
  const lanes = [...new Set(parts.map(laneOf))].map((lane) => parts.filter((one) => laneOf(one) === lane))
  const rows = (await Promise.all(lanes.map(runInOrder))).flat()
  return parts.flatMap(([name]) => rows.filter((one) => one.name === name))
}
