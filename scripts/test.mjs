// Runs one tier of tests and checks, continues after a failure, and counts the results. The last line is
// `N passed, N failed, N skipped`; the exit code is 1 if anything failed. `--help` lists the tiers and their parts.
import { readFileSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { parseArgs } from 'node:util'
import { install, setup, setupDev } from './build/setup.mjs'
import { QUICK_CRATES } from './build/tiers.mjs'
import { run, tools } from './build/tools.mjs'

const { cargo } = tools
const git = ['git', '-c', 'safe.directory=*']

/**
 * @typedef {object} Part
 * @property {string} summary
 * @property {string[]} line the command
 * @property {() => Promise<NodeJS.ProcessEnv | void>} [needs] its set-up, which may return environment variables
 * @property {NodeJS.ProcessEnv} [env]
 * @property {string[]} [compile] a command that compiles it in advance
 * @property {RegExp} [passed] with `failed`, finds the numbers of tests in the output; without them the part counts as one test
 * @property {RegExp} [failed]
 * @property {RegExp} [skipped]
 * @property {RegExp} [failure] finds the report of each failed test, which the summary repeats
 * @property {string} [hint] what to do if it fails, where its own output does not say so
 * @property {string} [component] the cargo subcommand, if a minimal Rust installation lacks it; rustup then adds it
 */

/** @returns {Part} */
const avaPart = (summary, needs, args, env) => ({
  summary,
  needs,
  env,
  line: [...tools.ava, '--tap', ...args],
  passed: /^# pass (\d+)/gm,
  failed: /^# fail (\d+)/gm,
  skipped: /^# skip (\d+)/gm,
  failure: /^not ok .*(?:\r?\n {2}.*){0,14}/gm,
})

/** @returns {Part} */
function cargoPart(summary, selection, filter = []) {
  const test = [...cargo, 'test', '--locked', '--no-fail-fast', ...selection]
  return {
    summary,
    line: [...test, '--', ...filter],
    compile: [...test, '--no-run'],
    passed: /^test result: .*?(\d+) passed;/gm,
    failed: /^test result: .*? (\d+) failed;/gm,
    skipped: /^test result: .*? (\d+) ignored;/gm,
    failure: /^---- .* stdout ----(?:\r?\n.*){0,4}/gm,
  }
}

/** Finds the counts in the last line of a script that uses `tally`. */
const TALLY = {
  passed: /^(\d+) passed, /gm,
  failed: /^\d+ passed, (\d+) failed/gm,
  skipped: /^\d+ passed, .* (\d+) skipped/gm,
}

/** The checks that are the same in the quick and the full tier. */
const CHECKS = {
  biome: {
    summary: 'format and lint of TypeScript, JavaScript and JSON',
    needs: install,
    line: [...tools.biome, 'check', '--error-on-warnings', '.'],
  },
  rustfmt: { summary: 'format of Rust', component: 'fmt', line: [...cargo, 'fmt', '--all', '--check'] },
  tsc: {
    summary: 'types of the library, its tests and benchmarks',
    needs: install,
    line: [...tools.typecheck, '-p', 'tsconfig.test.json'],
  },
}

/** @type {Record<string, { command: string, parts: Record<string, Part>, overlaps?: boolean }>} */
const TIERS = {
  quick: {
    command: 'npm test',
    overlaps: true,
    parts: {
      ...CHECKS,
      ava: avaPart(
        'every feature with real sockets and the unoptimised addon; one seed of each simulation',
        setupDev,
        // Most tests wait for timers and sockets, so several files share a core.
        [
          `--concurrency=${Math.min(2 * availableParallelism() + 1, 12)}`,
          '--config=scripts/build/ava-quick.config.mjs',
        ],
        { HEARSAY_SIM_SEEDS: process.env.HEARSAY_SIM_SEEDS ?? '1' },
      ),
      cargo: cargoPart("tests of the addon's crates, unoptimised, except slow_*", QUICK_CRATES, [
        '--skip',
        'slow_',
      ]),
    },
  },
  full: {
    command: 'npm run test:full',
    parts: {
      drift: {
        summary: 'the committed loader and types are those of the build',
        needs: setup,
        line: [...git, 'diff', '--exit-code', '--', 'native'],
        hint: 'the build wrote another loader or other types: git add native, and commit it',
      },
      ...CHECKS,
      clippy: {
        summary: 'lint of Rust',
        component: 'clippy',
        line: [...cargo, 'clippy', '--workspace', '--all-targets', '--locked', '--', '-D', 'warnings'],
      },
      targets: {
        summary: 'lint of the Rust code for macOS and Windows',
        needs: install,
        line: [
          ...tools.ts,
          'scripts/build/lint-targets.ts',
          'aarch64-apple-darwin',
          'x86_64-pc-windows-msvc',
        ],
        ...TALLY,
      },
      workflows: {
        summary: 'lint of the workflows and of deployment files, where the linters are installed',
        line: [process.execPath, 'scripts/build/lint-workflows.mjs'],
        ...TALLY,
      },
      docs: {
        summary: 'every public name is documented',
        needs: install,
        line: [...tools.typedoc, '--emit', 'none'],
      },
      ava: avaPart('all tests of the library and of the packed package, with the shipped addon', setup, []),
      cargo: cargoPart('all tests of all crates, optimised', ['--workspace', '--profile', 'checked']),
    },
  },
  sim: {
    command: 'npm run test:sim',
    parts: {
      ava: avaPart('the TypeScript protocols in virtual time', setupDev, ['__test__/simulation']),
      cargo: cargoPart('the simulator, the model checker and the fuzz targets', [
        ...['sim', 'explore', 'fuzz'].flatMap((name) => ['-p', `hearsay-${name}`]),
        ...['--profile', 'checked'],
      ]),
    },
  },
}

const describe = ({ command, parts }) =>
  [command, ...Object.entries(parts).map(([name, { summary }]) => `  ${name.padEnd(10)} ${summary}`)].join(
    '\n',
  )

const USAGE = `${Object.values(TIERS).map(describe).join('\n\n')}

Options, after \`--\`:
  --only PART[,PART]...  runs only these parts
  --save FILE            writes the results to a file
  --after FILE           continues from the quick tier's saved results: skips its checks, and adds its failures

The last line is \`N passed, N failed, N skipped\`. One file or title: npm run test:ts -- __test__/coordination/ring.spec.ts -m 'title*'
`

const succeeds = async (line) => (await run(line, { quiet: true, silent: true })).code === 0
const sum = (text, pattern) =>
  [...text.matchAll(pattern)].reduce((total, found) => total + Number(found[1]), 0)

/** The result of each part that has finished. */
const rows = []
const record = (name, { passed = 0, failed = 0, skipped = 0, reports = [] }, began = performance.now()) =>
  rows.push({ name, passed, failed, skipped, reports, seconds: (performance.now() - began) / 1_000 })

/**
 * Runs a part and counts its tests. If it fails without naming a failed test, that is one failure.
 *
 * @param {string} name
 * @param {Part} part
 * @param {{ env?: NodeJS.ProcessEnv, buffers?: boolean }} options `buffers`: print the output only when the part has finished
 */
async function runPart(name, part, { env, buffers = false }) {
  const { line, hint, component, passed, failed, skipped, failure } = part
  // Without git there is nothing to compare.
  if (name === 'drift' && !(await succeeds([...git, 'rev-parse', '--is-inside-work-tree'])))
    return record(name, { skipped: 1 })
  if (component !== undefined && !(await succeeds([...cargo, component, '--version'])))
    await run(['rustup', 'component', 'add', name], { toStderr: true })
  const heading = `\n--- ${name}\n`
  if (!buffers) process.stderr.write(heading)
  const began = performance.now()
  const { code, output } = await run(line, { quiet: true, collect: !buffers, env: { ...env, ...part.env } })
  if (buffers) process.stderr.write(`${heading}${output}---\n`)
  if (code !== 0 && hint !== undefined) process.stderr.write(`${hint}\n`)
  const ok = passed === undefined ? Number(code === 0) : sum(output, passed)
  const bad = failed === undefined ? 0 : sum(output, failed)
  const left = skipped === undefined ? 0 : sum(output, skipped)
  const reports = (failure && output.match(failure)) ?? []
  const failures = Math.max(bad, Number(code !== 0 || ok + bad + left === 0))
  record(name, { passed: ok, failed: failures, skipped: left, reports }, began)
}

/** Runs the set-up that these parts need. Returns its environment variables, or undefined if it fails. */
async function prepare(parts) {
  const needs = Object.values(parts).map((part) => part.needs)
  const began = performance.now()
  try {
    // Each of these includes what the later ones provide.
    return (await [setup, setupDev, install].find((step) => needs.includes(step))?.()) ?? {}
  } catch (error) {
    process.stderr.write(`set-up: ${error.message}\n`)
    record('set-up', { failed: 1 }, began)
    return undefined
  }
}

/** Compiles a part at the lowest priority. The part itself reports a failure. */
const precompile = (part) => part?.compile && run(part.compile, { quiet: true, silent: true, yields: true })

/** Runs the parts in order. The Rust tests compile while ava runs, because ava mostly waits. */
async function runInOrder(parts, env) {
  for (const [name, part] of Object.entries(parts))
    await Promise.all([runPart(name, part, { env }), name === 'ava' && precompile(parts.cargo)])
}

/** Runs ava, and the other parts beside it, one after the other. */
async function runOverlapped({ ava, ...others }, env) {
  async function runOthers() {
    for (const [name, part] of Object.entries(others)) {
      await precompile(part)
      await runPart(name, part, { env, buffers: true })
    }
  }
  await Promise.all([runPart('ava', ava, { env }), runOthers()])
}

/**
 * Records the quick tier's saved results, and returns the names of the checks that need not run again. The full tier repeats all other
 * tests, so only their failures are added: each test counts once.
 */
function resume(file) {
  let saved
  try {
    saved = JSON.parse(readFileSync(file, 'utf8'))
  } catch (error) {
    process.stderr.write(`the quick tier left no results in ${file}: ${error.message}\n`)
    record('quick', { failed: 1 })
    return []
  }
  const checks = saved.filter(({ name }) => name in CHECKS)
  const others = saved.filter(({ name }) => !(name in CHECKS))
  rows.push(...others.map((row) => ({ ...row, name: `quick ${row.name}`, repeated: true })), ...checks)
  return checks.map(({ name }) => name)
}

/** The number of failed tests whose reports the summary repeats. */
const REPORTS_MAX = 10

function report() {
  // The original reports are thousands of lines further up, and a CI page may show only the end.
  const failures = rows.flatMap(({ reports = [] }) => reports).slice(0, REPORTS_MAX)
  for (const text of failures) process.stderr.write(`\n${text.replace(/^(.{300}).+/gm, '$1…')}\n`)
  process.stderr.write('\n')
  const total = { passed: 0, failed: 0, skipped: 0 }
  for (const { name, passed, failed, skipped, seconds, repeated } of rows) {
    if (!repeated) total.passed += passed
    if (!repeated) total.skipped += skipped
    total.failed += failed
    const counts = `${String(passed).padStart(5)} passed ${String(failed).padStart(4)} failed ${String(skipped).padStart(4)} skipped`
    const note = repeated ? '  (only failures count in the total)' : ''
    console.log(
      `${failed === 0 ? 'ok  ' : 'FAIL'} ${name.padEnd(12)} ${counts} ${seconds.toFixed(1).padStart(8)} s${note}`,
    )
  }
  for (const text of failures) console.log(/^.*/.exec(text)[0])
  console.log(`${total.passed} passed, ${total.failed} failed, ${total.skipped} skipped`)
  process.exitCode = total.failed === 0 ? 0 : 1
}

/** The parsed command line; undefined if there is nothing to run. */
function parse() {
  try {
    const { values } = parseArgs({
      options: {
        tier: { type: 'string', default: 'quick' },
        only: { type: 'string', multiple: true },
        save: { type: 'string' },
        after: { type: 'string' },
        help: { type: 'boolean', short: 'h' },
      },
    })
    if (values.help) {
      process.stdout.write(USAGE)
      return undefined
    }
    if (!Object.hasOwn(TIERS, values.tier)) throw new Error(`there is no tier '${values.tier}'`)
    const tier = TIERS[values.tier]
    const only = values.only?.flatMap((list) => list.split(',')) ?? Object.keys(tier.parts)
    const unknown = only.find((name) => !Object.hasOwn(tier.parts, name))
    if (unknown !== undefined) throw new Error(`there is no part '${unknown}' in ${tier.command}`)
    return { ...values, tier, only }
  } catch (error) {
    process.stderr.write(`${error.message}\n\n${USAGE}`)
    process.exitCode = 2
    return undefined
  }
}

const options = parse()
if (options !== undefined) {
  const { tier, only, save, after } = options
  const done = after === undefined ? [] : resume(after)
  const parts = Object.fromEntries(
    Object.entries(tier.parts).filter(([name]) => only.includes(name) && !done.includes(name)),
  )
  const env = await prepare(parts)
  // After a failed set-up, ava would test an old addon or none.
  if (env === undefined) delete parts.ava
  await (tier.overlaps && parts.ava !== undefined ? runOverlapped(parts, env) : runInOrder(parts, env))
  if (save !== undefined) writeFileSync(save, JSON.stringify(rows))
  report()
}
