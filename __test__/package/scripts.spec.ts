import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'

interface Ended {
  code: number
  stdout: string
  stderr: string
}

const scripts = fileURLToPath(new URL('../../scripts', import.meta.url))

function node(script: string, args: string[], env = process.env): Promise<Ended> {
  return promisify(execFile)(process.execPath, [script, ...args], { env }).then(
    ({ stdout, stderr }) => ({ code: 0, stdout, stderr }),
    ({ code, stdout, stderr }) => ({ code, stdout, stderr }),
  )
}

test('npm test lists its parts, and refuses one that is not there', async (t) => {
  const script = join(scripts, 'test.mjs')
  const help = await node(script, ['--help'])
  t.is(help.code, 0)
  for (const part of ['biome', 'clippy', 'tsc', 'cargo', 'ava'])
    t.regex(help.stdout, new RegExp(`^  ${part} `, 'm'))
  const unknown = await node(script, ['--only', 'avva'])
  t.is(unknown.code, 2)
  t.regex(unknown.stderr, /^there is no part 'avva'/)
})

test('only Rust tests whose own name starts with slow_ count as slow', async (t) => {
  const { slowTests } = await import(pathToFileURL(join(scripts, 'test/cargo-output.mjs')).href)
  const slow = ['slow_at_the_top', 'store::tests::slow_oracle']
  const others = ['events::a_slow_reader', 'slow_peers::are_delayed', 'too_slow_to_vote']
  t.deepEqual(slowTests([...others, ...slow].map((name) => `${name}: test\n`).join('')), slow)
})

test('each Rust test program gets its own time', async (t) => {
  const { programTimes } = await import(pathToFileURL(join(scripts, 'test/cargo-output.mjs')).href)
  const result = (seconds: number) => `test result: ok. 1 passed; 0 failed; finished in ${seconds}s`
  const output = [
    '     Running unittests src/lib.rs (target/debug/deps/hearsay_proto-251510b99afa6f51)',
    '     Running tests\\heap.rs (target\\debug\\deps\\heap-d26a13823ffadc8e.exe)',
    result(13.12),
    result(0.5),
  ]
  t.deepEqual(programTimes(output.join('\n')), [
    { name: 'src/lib.rs (hearsay_proto)', seconds: 13.12 },
    { name: 'tests\\heap.rs (heap)', seconds: 0.5 },
  ])
})

test('installed from a git URL without Rust, it says what is missing and what to do', async (t) => {
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-clone-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  cpSync(scripts, join(clone, 'scripts'), { recursive: true })
  mkdirSync(join(clone, 'native'))
  const { code, stderr } = await node(join(clone, 'scripts/build/setup.mjs'), ['--prepare'], { PATH: clone })
  t.is(code, 1)
  t.regex(stderr, /needs Rust .*https:\/\/rustup\.rs/)
  t.regex(stderr, /`npm install hearsay` brings the published binary/)
})

test('scripts run when they are called through a symbolic link, as under /var on macOS', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-link-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  const [clone, link] = [join(folder, 'clone'), join(folder, 'link')]
  for (const part of ['scripts', 'package.json'])
    cpSync(join(scripts, '..', part), join(clone, part), { recursive: true })
  mkdirSync(join(clone, 'native'))
  symlinkSync(clone, link, 'junction')
  const binary = join(folder, 'hearsay.darwin-x64.node')
  writeFileSync(binary, 'not a binary')
  for (const [script = '', ...args] of [
    ['build/setup.mjs'],
    ['release/main.mjs'],
    ['release/binaries/inspect.mjs', binary],
  ]) {
    const { code, stdout, stderr } = await node(join(link, 'scripts', script), args, { PATH: clone })
    t.is(code, 1, script)
    t.regex(stdout + stderr, /needs Rust|^usage:|hearsay\.darwin-x64\.node/, script)
  }
})

test('a check that cannot run is counted as skipped in the last line, and not as passed', async (t) => {
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-skips-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  cpSync(scripts, join(clone, 'scripts'), { recursive: true })
  const noLinters = { PATH: clone, HOME: clone, USERPROFILE: clone }
  const { code, stdout } = await node(
    join(clone, 'scripts/test.mjs'),
    ['--tier', 'full', '--only', 'workflows'],
    noLinters,
  )
  t.is(code, 0)
  t.is(stdout.trim().split('\n').at(-1), '0 passed, 0 failed, 4 skipped')
})

/**
 * Runs the lint of targets in a new directory, with stand-ins for `rustc` and `cargo` and no installer. Only
 * `installed` has a library.
 */
function lintTargets(t: ExecutionContext, installed: string, targets: string[]): Promise<Ended> {
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-targets-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  for (const part of ['scripts', 'package.json', 'Cargo.lock'])
    cpSync(join(scripts, '..', part), join(clone, part), { recursive: true })
  mkdirSync(join(clone, 'lib/rustlib', installed, 'lib'), { recursive: true })
  const programs = {
    rustc: `case $1 in --version) echo rustc 1.0.0 ;; *) echo '${clone}' ;; esac`,
    cargo: 'case $* in *--target?x86_64-pc-windows-msvc*-D?warnings) exit 101 ;; esac',
  }
  for (const [name, text] of Object.entries(programs))
    writeFileSync(join(clone, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 })
  const args = [join(clone, 'scripts/build/lint-targets.ts'), ...targets]
  return node('--import=@oxc-node/core/register', args, { PATH: clone })
}

const withShell = process.platform === 'win32' ? test.skip : test

withShell('the lint of a target without a standard library is skipped, and says why', async (t) => {
  const targets = ['aarch64-apple-darwin', 'x86_64-pc-windows-msvc']
  const { code, stdout } = await lintTargets(t, 'aarch64-apple-darwin', targets)
  t.is(code, 0)
  t.regex(stdout, /^skip x86_64-pc-windows-msvc: cannot get the source .*micromamba.*rustup/m)
  t.regex(stdout, /^1 passed, 0 failed, 1 skipped$/m)
})

withShell('a warning for one target fails the lint of all targets', async (t) => {
  const { code, stdout } = await lintTargets(t, 'x86_64-pc-windows-msvc', [])
  t.is(code, 1)
  t.regex(stdout, /^0 passed, 1 failed, 7 skipped$/m)
})

test('events and counters are the same in Rust and TypeScript', async (t) => {
  const { code, stderr } = await node(join(scripts, 'build/generate.mjs'), ['--check'])
  t.is(code, 0, stderr)
})
