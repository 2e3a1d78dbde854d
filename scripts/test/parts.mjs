// @ts-check
// The parts of each tier. No test belongs to both the quick tier and the rest of the full tier.
import { install, setup, setupDev } from '../build/setup.mjs'
import {
  FULL_FILES,
  QUICK_CRATES,
  QUICK_FILES,
  RUST_INPUTS,
  SIM_CRATES,
  SIM_FILES,
  SOLO_FILES,
} from '../build/tiers.mjs'
import { run, tools } from '../build/tools.mjs'
import { avaResults } from './ava-results.mjs'
import { cargoResults, gossipTests, slowTests } from './cargo-output.mjs'

const { cargo, git } = tools

/**
 * @typedef {object} Part
 * @property {string} summary
 * @property {string[]} line the command
 * @property {() => Promise<string[] | undefined>} [select] returns further arguments, or undefined if the part cannot run here
 * @property {() => Promise<NodeJS.ProcessEnv | void>} [needs] its set-up, which may return environment variables
 * @property {string[]} [inputs] all paths that it depends on; `--since` skips it if none has changed
 * @property {string[]} [compile] a command that compiles it in advance
 * @property {boolean} [isForeground] runs beside the other parts, because it mostly waits
 * @property {boolean} [hasOwnLane] runs beside all other parts
 * @property {boolean} [yields] runs at the lowest priority, which suits a part that has no timeouts
 * @property {boolean} [isBuild] is listed among the builds, because it mostly compiles
 * @property {(output: string, records: string) => Partial<import('./report.mjs').Results>} [results] reads the results so far; without
 *   it, the part counts as one test
 * @property {string} [hint] what to do if it fails, where its own output does not say so
 * @property {string} [component] the cargo subcommand, if a minimal Rust installation lacks it; rustup then adds it
 */

/** @type {(summary: string, needs: NonNullable<Part['needs']>, files: string[], flags?: string[]) => Part} */
const avaPart = (summary, needs, files, flags = []) => ({
  summary,
  needs,
  isForeground: true,
  line: [...tools.ava, ...flags, ...files],
  results: (_output, records) => avaResults(records),
})

/** @type {(selection: string[]) => string[]} */
const cargoTest = (selection) => [
  ...cargo,
  'test',
  '--locked',
  '--no-fail-fast',
  '--color=never',
  ...selection,
]

/** @type {(names: string[]) => string[]} */
const skipping = (names) => names.flatMap((name) => ['--skip', name])

/**
 * @param {string} summary
 * @param {string[]} selection the crates and their profile
 * @param {(listing: string) => string[]} [filter] picks the full names of the tests to run or to `--skip`; without it, all tests run
 * @returns {Part}
 */
function cargoPart(summary, selection, filter) {
  const test = cargoTest(selection)
  const list = async () => (await run([...test, '--', '--list'], { quiet: true })).stdout
  return {
    summary,
    line: test,
    select: async () => (filter === undefined ? [] : ['--', '--exact', ...filter(await list())]),
    compile: [...test, '--no-run'],
    results: cargoResults,
  }
}

/** Reads the last line of a script that uses `tally`. */
const TALLY = {
  /** @type {NonNullable<Part['results']>} */
  results(output) {
    const [, passed = 0, failed = 0, skipped = 0] =
      /^(\d+) passed, (\d+) failed(?:, (\d+) skipped)?/m.exec(output) ?? []
    return { passed: Number(passed), failed: Number(failed), skipped: Number(skipped) }
  },
}

/** @type {(line: string[]) => Promise<boolean>} */
export const succeeds = async (line) => (await run(line, { quiet: true, silent: true })).code === 0

/** @type {Record<string, Part>} */
const QUICK = {
  biome: {
    summary: 'format and lint of TypeScript, JavaScript and JSON',
    needs: install,
    line: [...tools.biome, 'check', '--error-on-warnings', '.'],
  },
  rustfmt: { summary: 'format of Rust', component: 'fmt', line: [...cargo, 'fmt', '--all', '--check'] },
  tsc: {
    summary: 'types of the library, its tests, benchmarks and scripts',
    needs: install,
    line: [...tools.typecheck, '--build', 'tsconfig.test.json', 'scripts/test', 'ts/playground/browser'],
  },
  ava: avaPart('every feature, with real sockets and the unoptimised addon', setupDev, QUICK_FILES),
  cargo: cargoPart('Rust tests that need no optimisation, except slow_*', QUICK_CRATES, (listing) =>
    skipping(slowTests(listing)),
  ),
  gossip: cargoPart(
    'phi, Merkle trees, the ring, rumors and anti-entropy, except slow_*',
    ['-p', 'hearsay-proto', '--lib'],
    gossipTests,
  ),
}

/** @type {(filter?: (listing: string) => string[]) => Part} */
const simPart = (filter) => ({
  ...cargoPart(
    'the protocol crate, the simulator, the model checker and the fuzz targets',
    [...SIM_CRATES, '--profile', 'checked'],
    filter,
  ),
  inputs: RUST_INPUTS,
  yields: true,
  // Much of a build uses one core. The other parts fill the rest.
  hasOwnLane: true,
})

/** @type {Record<string, Part>} */
const REST = {
  drift: {
    summary: 'the committed loader and types are those of the build',
    needs: setup,
    isForeground: true,
    line: [...git, 'diff', '--exit-code', '--', 'native'],
    // Without git there is nothing to compare.
    select: async () => ((await succeeds([...git, 'rev-parse', '--is-inside-work-tree'])) ? [] : undefined),
    hint: 'the build wrote another loader or other types: git add native, and commit it',
  },
  system: avaPart('system, package, simulation and edge-case tests, with the shipped addon', setup, [
    ...FULL_FILES,
    ...SOLO_FILES.map((file) => `!${file}`),
  ]),
  solo: avaPart('system tests that need the CPUs to themselves, one file at a time', setup, SOLO_FILES, [
    '--concurrency=1',
  ]),
  demo: {
    summary: 'every step of `npm run demo`',
    isForeground: true,
    line: [process.execPath, 'scripts/demo/main.mjs', '--json'],
  },
  workflows: {
    summary: 'lint of the workflows and of deployment files, where the linters are installed',
    yields: true,
    line: [process.execPath, 'scripts/build/lint-workflows.mjs'],
    ...TALLY,
  },
  targets: {
    summary: 'lint of the Rust code for macOS and Windows',
    inputs: [...RUST_INPUTS, 'scripts/build/lint-targets.ts', 'scripts/build/std-source.ts'],
    needs: install,
    yields: true,
    isBuild: true,
    line: [
      process.execPath,
      'scripts/build/lint-targets.ts',
      'aarch64-apple-darwin',
      'x86_64-pc-windows-msvc',
    ],
    ...TALLY,
  },
  clippy: {
    summary: 'lint of Rust',
    inputs: RUST_INPUTS,
    component: 'clippy',
    yields: true,
    isBuild: true,
    line: [...cargo, 'clippy', '--workspace', '--all-targets', '--locked', '--', '-D', 'warnings'],
  },
  slow: {
    ...cargoPart("slow_* of the quick tier's crates, in its build", QUICK_CRATES, slowTests),
    inputs: RUST_INPUTS,
  },
  sim: simPart((listing) => skipping(gossipTests(listing))),
}

/**
 * Each tier runs its stages one after the other.
 *
 * @type {Record<string, { command: string, stages: Record<string, Part>[] }>}
 */
export const TIERS = {
  quick: { command: 'npm test', stages: [QUICK] },
  full: { command: 'npm run test:full', stages: [QUICK, REST] },
  sim: {
    command: 'npm run test:sim',
    stages: [
      { ava: avaPart('the TypeScript protocols in virtual time', setupDev, SIM_FILES), cargo: simPart() },
    ],
  },
}
