import { execFile } from 'node:child_process'
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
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

test('a failed or crashed Rust test is reported with its name and reason', async (t) => {
  const { cargoResults } = await import(pathToFileURL(join(scripts, 'test/cargo-output.mjs')).href)
  const panic =
    "thread 'store::adds' (7) panicked at src/store.rs:3:5:\nassertion failed\n  left: 1\n right: 2"
  const overflow = "thread 'recurses' (8) has overflowed its stack"
  const output = `     Running unittests src/lib.rs (target/debug/deps/a-1)
---- store::adds stdout ----
${'noise\n'.repeat(100)}${panic}

failures:
    store::adds

test result: FAILED. 3 passed; 1 failed; 2 ignored; 0 measured; 0 filtered out; finished in 0.01s
error: test failed, to rerun pass \`-p a --lib\`
     Running tests/deep.rs (target/debug/deps/deep-1)
${overflow}
error: test failed, to rerun pass \`-p a --test deep\`

Caused by:
  process didn't exit successfully: \`target/debug/deps/deep-1\` (signal: 6, SIGABRT)
`
  t.like(cargoResults(output), {
    passed: 3,
    failed: 2,
    skipped: 2,
    reports: [
      `store::adds\n${panic}`,
      `cargo test -p a --test deep\nthe process exited with signal: 6, SIGABRT\n${overflow}`,
    ],
  })
})

/** Runs the part `ava` of `npm test` in a new directory that has only these test files, and no addon. */
async function runTier(
  t: ExecutionContext,
  files: Record<string, string>,
  config = '',
): Promise<Ended & { log: string }> {
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-tier-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  for (const part of ['scripts', 'package.json', 'ava.config.mjs'])
    cpSync(join(scripts, '..', part), join(clone, part), { recursive: true })
  for (const directory of ['__test__', 'node_modules']) mkdirSync(join(clone, directory))
  symlinkSync(join(scripts, '../node_modules/ava'), join(clone, 'node_modules/ava'), 'junction')
  appendFileSync(join(clone, 'scripts/test/parts.mjs'), 'delete QUICK.ava.needs\n')
  appendFileSync(join(clone, 'ava.config.mjs'), config)
  for (const [name, text] of Object.entries(files))
    writeFileSync(join(clone, `__test__/${name}.spec.ts`), `import test from 'ava'\n${text}`)
  const ended = await node(join(clone, 'scripts/test.mjs'), ['--only', 'ava'])
  return { ...ended, log: readFileSync(join(clone, '.cache/test-logs/ava.log'), 'utf8') }
}

/** Code for ava's main process. It runs `action` once a test with the title `started PID` has passed. */
const onceStarted = (action: string): string => `
  const { write } = process.stdout
  process.stdout.write = (text, ...rest) => {
    const pid = Number(/started (\\d+)/.exec(text)?.[1])
    if (pid > 0) setImmediate(() => ${action})
    return write.call(process.stdout, text, ...rest)
  }`

const FOREVER = 'await new Promise(() => setTimeout(() => {}, 600_000))'
const STUCK = `test('started ' + process.pid, (t) => t.pass()); test('hangs', async () => { ${FOREVER} })`

test('the summary has the name and reason of each failure, and the log has the output', async (t) => {
  const files = {
    plain: `test('differs', (t) => t.is('left', 'right'))
      test('passes', (t) => { console.log('chatter'); t.pass() })
      test.skip('skipped', () => {})
      test('slow', async (t) => { t.timeout(1); await new Promise((done) => setTimeout(done, 50)) })`,
    uncaught: `test('waits', async () => { setTimeout(() => { throw new Error('from a timer') }); ${FOREVER} })`,
    killed: STUCK,
    unloadable: "throw new Error('while loading')",
    hook: "test.before(() => { throw new Error('no fixture') }); test('needs it', (t) => t.pass())",
  }
  const { code, stdout, stderr, log } = await runTier(t, files, onceStarted("process.kill(pid, 'SIGKILL')"))
  t.is(code, 1)
  t.regex(stdout, /^FAIL __test__\/plain.spec.ts › differs\n.*\n.*'left'\n.*'right'\n.*plain\.spec\.ts:2\b/m)
  t.regex(stdout, /› slow\n +Test timeout exceeded/)
  t.regex(stdout, /› waits\n +uncaught exception: from a timer/)
  t.regex(stdout, /› hangs\n +the process exited with (SIGKILL|1)/)
  t.regex(stdout, /unloadable.spec.ts\n +uncaught exception: while loading/)
  t.regex(stdout, /› before function(\n .*)+no fixture/)
  t.regex(stdout, /› needs it\n +did not run/)
  t.regex(stdout, /\n2 passed, 7 failed, 1 skipped\n$/)
  t.regex(stderr, /^\[\d+:\d\d\] FAIL ava +2 passed/m)
  t.is(/ s CPU$/m.test(stdout), process.platform === 'linux')
  t.notRegex(stdout + stderr, /chatter|passes/)
  t.regex(log, /chatter/)
})

/** Expires the timer of this length early. A short timeout could expire before the test has started. */
const expireTimer = (minutes: number): string => `
  import { createHook } from 'node:async_hooks'
  let timer
  createHook({ init(_id, _type, _trigger, created) {
    if (Math.round(created._idleTimeout / 60_000) === ${minutes}) timer = created
  } }).enable()
  ${onceStarted('timer._onTimeout()')}`

for (const [name, minutes] of Object.entries({ "ava's timeout": 2, 'the watchdog': 3 })) {
  test(`the summary names a test that hangs until ${name} stops it`, async (t) => {
    const { code, stdout } = await runTier(t, { stuck: STUCK }, expireTimer(minutes))
    t.is(code, 1)
    t.regex(stdout, /^FAIL __test__\/stuck.spec.ts › hangs\n +timed out before the test finished$/m)
    t.regex(stdout, /\n1 passed, 1 failed, 0 skipped\n$/)
  })
}

test('installed from a git URL without Rust, it says what is missing and what to do', async (t) => {
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-clone-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  cpSync(scripts, join(clone, 'scripts'), { recursive: true })
  mkdirSync(join(clone, 'native'))
  const { code, stderr } = await node(join(clone, 'scripts/build/setup.mjs'), ['--prepare'], { PATH: clone })
  t.is(code, 1)
  t.regex(stderr, /needs Rust .*https:\/\/rustup\.rs/)
  t.regex(stderr, /a tarball from `npm run pack` brings the binary/)
})

test('scripts run when they are called through a symbolic link, as under /var on macOS', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-link-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  const [clone, link] = [join(folder, 'clone'), join(folder, 'link')]
  for (const part of ['scripts', 'package.json', 'docs/.vitepress/pages.mjs'])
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
  return node(join(clone, 'scripts/build/lint-targets.ts'), targets, { PATH: clone })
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
