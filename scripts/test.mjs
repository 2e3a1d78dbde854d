// Runs all checks of the repository, also after one has failed, and counts the results. The last line
// is `N passed, N failed`; the exit code is 1 if anything failed. `--only PART` runs one part, `--help` lists them.
import { parseArgs } from 'node:util'
import { setup } from './build/setup.mjs'
import { run, tools } from './build/tools.mjs'

const { cargo } = tools
const tests = ['test', '--workspace', '--locked', '--no-fail-fast']
const clippy = ['clippy', '--workspace', '--all-targets', '--locked', '--', '-D', 'warnings']
const git = ['git', '-c', 'safe.directory=*']

/**
 * All parts, in the order in which they run. `needs` says what the part needs: only the npm packages, or also the built library. A part
 * counts as one test, unless `passed` and `failed` find the numbers of tests in its output. `hint` says what to do if it fails, where its
 * own output does not. `component` is the name of a lint that the smallest set-up of Rust lacks, so rustup adds it.
 */
const PARTS = {
  drift: {
    says: 'the committed loader and types are those of the build',
    needs: 'build',
    line: [...git, 'diff', '--exit-code', '--', 'native'],
    hint: 'the build wrote another loader or other types: git add native, and commit it',
  },
  biome: {
    says: 'format and lint of TypeScript, JavaScript and JSON',
    needs: 'install',
    line: [...tools.biome, 'check', '--error-on-warnings', '.'],
  },
  rustfmt: { says: 'format of Rust', component: 'fmt', line: [...cargo, 'fmt', '--all', '--check'] },
  clippy: { says: 'lint of Rust', component: 'clippy', line: [...cargo, ...clippy] },
  tsc: {
    says: 'types of the library, its tests and benches',
    needs: 'install',
    line: [...tools.tsc, '-p', 'tsconfig.test.json'],
  },
  workflows: {
    says: 'lint of the workflows and of deployment files, where the linters are installed',
    line: [process.execPath, 'scripts/build/lint-workflows.mjs'],
  },
  docs: {
    says: 'every public name is documented',
    needs: 'install',
    line: [...tools.typedoc, '--emit', 'none'],
  },
  ava: {
    says: 'tests of the library and of the packed package',
    needs: 'build',
    line: [...tools.ava, '--tap'],
    passed: /^# pass (\d+)/gm,
    failed: /^# fail (\d+)/gm,
  },
  cargo: {
    says: 'tests of the crates',
    line: [...cargo, ...tests],
    passed: /^test result: .*?(\d+) passed;/gm,
    failed: /^test result: .*? (\d+) failed;/gm,
  },
}

const rows = []
const count = (name, ok, bad, began) =>
  rows.push({ name, ok, bad, seconds: (performance.now() - began) / 1_000 })
const succeeds = async (line) => (await run(line, { quiet: true, silent: true })).code === 0
const sum = (text, pattern) =>
  [...text.matchAll(pattern)].reduce((total, found) => total + Number(found[1]), 0)

/** Runs a part and counts its tests. If it fails without naming a failed test, that is one failure. */
async function runPart(name) {
  const { line, hint, component, passed, failed } = PARTS[name]
  // Without git there is nothing to compare.
  if (name === 'drift' && !(await succeeds([...git, 'rev-parse', '--is-inside-work-tree']))) return
  if (component !== undefined && !(await succeeds([...cargo, component, '--version'])))
    await run(['rustup', 'component', 'add', name], { toStderr: true })
  process.stderr.write(`\n--- ${name}\n`)
  const began = performance.now()
  const { code, output } = await run(line, passed === undefined ? { toStderr: true } : { collect: true })
  if (code !== 0 && hint !== undefined) process.stderr.write(`${hint}\n`)
  const ok = passed === undefined ? Number(code === 0) : sum(output, passed)
  const bad = failed === undefined ? 0 : sum(output, failed)
  count(name, ok, Math.max(bad, Number(code !== 0 || ok + bad === 0)), began)
}

const names = Object.keys(PARTS)
const USAGE = `npm test [-- --only PART[,PART]...]

Without --only every part runs:
${names.map((name) => `  ${name.padEnd(10)} ${PARTS[name].says}`).join('\n')}

The last line is \`N passed, N failed\`. One file or title: npx ava __test__/coordination/ring.spec.ts -m 'title*'
`

/** The parts that the command line asks for; undefined if there is nothing to run. */
function wanted() {
  try {
    const { values } = parseArgs({
      options: { only: { type: 'string', multiple: true }, help: { type: 'boolean', short: 'h' } },
    })
    if (values.help) {
      process.stdout.write(USAGE)
      return undefined
    }
    const only = values.only?.flatMap((list) => list.split(','))
    const unknown = only?.find((name) => !names.includes(name))
    if (unknown !== undefined) throw new Error(`there is no part '${unknown}'`)
    return names.filter((name) => only === undefined || only.includes(name))
  } catch (error) {
    process.stderr.write(`${error.message}\n\n${USAGE}`)
    process.exitCode = 2
    return undefined
  }
}

/** Prepares what these parts need. */
async function prepare(parts) {
  const needs = parts.map((name) => PARTS[name].needs)
  const began = performance.now()
  try {
    if (needs.includes('build')) await setup()
    else if (needs.includes('install')) await setup({ build: false })
  } catch (error) {
    process.stderr.write(`set-up: ${error.message}\n`)
    count('set-up', 0, 1, began)
  }
}

const parts = wanted()
if (parts !== undefined) {
  await prepare(parts)
  for (const name of parts) {
    // The tests of the library mostly wait, so those of the crates are compiled meanwhile. The part `cargo` reports it if that fails.
    const compiles = name === 'ava' && parts.includes('cargo')
    const compiled =
      compiles && run([...cargo, ...tests, '--no-run'], { quiet: true, silent: true, yields: true })
    await Promise.all([runPart(name), compiled])
  }
  process.stderr.write('\n')
  let [passed, failed] = [0, 0]
  for (const { name, ok, bad, seconds } of rows) {
    passed += ok
    failed += bad
    const mark = bad === 0 ? 'ok  ' : 'FAIL'
    console.log(
      `${mark} ${name.padEnd(12)} ${String(ok).padStart(5)} passed ${String(bad).padStart(4)} failed ${seconds.toFixed(1).padStart(8)} s`,
    )
  }
  console.log(`${passed} passed, ${failed} failed`)
  process.exitCode = failed === 0 ? 0 : 1
}
