import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'
import ava, { type ExecutionContext } from 'ava'
import { ROOT, run } from '../../scripts/build/tools.mjs'

const test = process.platform === 'win32' ? ava.skip : ava
const hasScript = (await run(['script', '--version'], { quiet: true, silent: true })).output.includes(
  'util-linux',
)

/** Runs a command in a clone whose compilers fail silently, and whose intervals fire once, immediately. */
async function outputOf(t: ExecutionContext, line: string[], event = 'setup'): Promise<string> {
  const cwd = mkdtempSync(join(tmpdir(), 'hearsay-progress-'))
  t.teardown(() => rmSync(cwd, { recursive: true, force: true }))
  cpSync(join(ROOT, 'scripts/build'), join(cwd, 'scripts/build'), { recursive: true })
  const files = {
    'bin/cargo': '#!/bin/sh\n[ "$1" = --version ]',
    'node_modules/@napi-rs/cli/dist/cli.js': 'process.exit(1)',
    'node_modules/.package-lock.json': '{}',
    'crates/addon/Cargo.toml': '',
    'native/hearsay.cjs': '',
    'timers.cjs': 'globalThis.setInterval = (callback) => callback()',
  }
  for (const [file, text] of Object.entries(files)) {
    mkdirSync(dirname(join(cwd, file)), { recursive: true })
    writeFileSync(join(cwd, file), text, { mode: 0o755 })
  }
  const PATH = [join(cwd, 'bin'), process.env.PATH].join(delimiter)
  const env = { PATH, HEARSAY_BUILT: '', NODE_OPTIONS: '--require=./timers.cjs', npm_lifecycle_event: event }
  return (await run(line, { cwd, env, quiet: true })).output
}

test('the builds of the package, the demo and the tests print progress while the compiler is silent', async (t) => {
  for (const [call, build] of [
    ['setup({ installs: false })', 'optimised'],
    ['setupDev(async () => {})', 'unoptimised'],
  ]) {
    const script = `import('./scripts/build/setup.mjs').then((module) => module.${call})`
    t.regex(
      await outputOf(t, [process.execPath, '--eval', script]),
      new RegExp(`min, still building the ${build} addon`),
    )
  }
})

const inTerminal = hasScript ? ava : ava.skip
inTerminal('progress reaches the terminal if npm hides the output of prepare, and only then', async (t) => {
  const line = [
    'script',
    '-qc',
    `"${process.execPath}" scripts/build/setup.mjs --prepare >log 2>&1`,
    '/dev/null',
  ]
  t.regex(await outputOf(t, line, 'prepare'), /still building the optimised addon/)
  t.notRegex(await outputOf(t, line), /still building/)
})
