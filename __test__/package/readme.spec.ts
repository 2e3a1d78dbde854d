import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import { must, tools } from '../../scripts/build/tools.mjs'

const root = fileURLToPath(new URL('../..', import.meta.url))

test('the example of the README runs from the packed file, as it says', async (t) => {
  const run = promisify(execFile)
  const readme = readFileSync(join(root, 'README.md'), 'utf8')
  const example = /```ts\n([\s\S]*?)```/.exec(readme)?.[1] ?? ''
  t.true(example.includes("from 'hearsay'"))
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-readme-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  const npm = (args: string[], cwd: string) => must([...tools.npm, ...args], { cwd })
  const { stdout: packed } = await run(process.execPath, [join(root, 'scripts/release/pack.mjs'), folder])
  await npm(['init', '-y'], folder)
  await npm(
    [
      'install',
      '--offline',
      '--cache=cache',
      '--no-audit',
      '--no-fund',
      `./${packed.trim().split('\n').at(-1)}`,
    ],
    folder,
  )
  const installed = JSON.parse(readFileSync(join(folder, 'node_modules/hearsay/package.json'), 'utf8'))
  t.is(installed.scripts, undefined, 'npm warns of install scripts')
  const file = /`(example\.\w+)`/.exec(readme)?.[1] ?? ''
  writeFileSync(join(folder, file), example)
  const { stdout, stderr } = await run(process.execPath, [file], { cwd: folder, timeout: 60_000 })
  t.is(stderr, '')
  t.deepEqual(stdout.trim().replace(/\d+$/, 'N').split('\n'), ['beta true', 'hello', 'token N'])
})

test('`npm run demo`, `npm run playground` and `npm test` prepare a new clone themselves', async (t) => {
  // Without a compiler the set-up says what it lacks, so each command has begun it.
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-clone-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  for (const name of ['scripts', 'package.json', 'package-lock.json'])
    cpSync(join(root, name), join(clone, name), { recursive: true })
  // Here the npm packages are installed, and nothing else is there.
  mkdirSync(join(clone, 'native'))
  mkdirSync(join(clone, 'node_modules/.cache/hearsay'), { recursive: true })
  writeFileSync(join(clone, 'node_modules/.package-lock.json'), '{}')
  const { fingerprint, markFresh } = await import(pathToFileURL(join(clone, 'scripts/build/tools.mjs')).href)
  markFresh('install', fingerprint(['package-lock.json'], process.version))
  const { scripts } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  for (const [line, args] of [
    [scripts.demo, []],
    [scripts.playground, []],
    [scripts.test, ['--only', 'ava']],
  ] as const) {
    const [program, ...rest] = line.split(' ')
    t.is(program, 'node')
    const ended = await promisify(execFile)(process.execPath, [...rest, ...args], {
      cwd: clone,
      env: { ...process.env, PATH: clone },
    }).catch((failed) => failed)
    t.regex(ended.stdout + ended.stderr, /the native addon is compiled here, which needs Rust/, line)
  }
})

test('how to install hearsay is said in one way, which a release changes everywhere', async (t) => {
  // @ts-expect-error: a script without types
  const { differing, write } = await import('../../scripts/release/install-texts.mjs')
  const states = ['before', 'after'].filter((when) => differing(when).length === 0)
  t.is(states.length, 1)
  const copy = mkdtempSync(join(tmpdir(), 'hearsay-readme-'))
  t.teardown(() => rmSync(copy, { recursive: true, force: true }))
  for (const file of differing(states[0] === 'before' ? 'after' : 'before'))
    cpSync(join(root, file), join(copy, file))
  write('after', copy)
  const readme = readFileSync(join(copy, 'README.md'), 'utf8')
  t.regex(readme, /<!-- <install> -->\n```sh\nnpm install hearsay(@npm:\S+)?\n```/)
  t.notRegex(readme, /not on npm/)
  t.notRegex(readFileSync(join(copy, 'examples/deployment/Dockerfile'), 'utf8'), /tgz/)
})
