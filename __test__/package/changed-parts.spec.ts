// `.ci/run` may skip a part only if nothing that it reads has changed.
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { pathToFileURL } from 'node:url'
import test, { type ExecutionContext } from 'ava'
import { must, ROOT } from '../../scripts/build/tools.mjs'
import { scratch } from '../support/backups.ts'

const script = (file: string) => import(pathToFileURL(join(ROOT, 'scripts', file)).href)
const { isUnchanged } = await script('test/changes.mjs')
const { RUST_INPUTS } = await script('build/tiers.mjs')

const lockFile = (version: string, checksum: string) =>
  `name = "own"\nversion = "${version}"\n\nname = "other"\nchecksum = "${checksum}"\n`

/** A repository with the tag `base`. */
async function repository(t: ExecutionContext) {
  const cwd = scratch(t)
  const settings = [
    'user.name=test',
    'user.email=test@example.com',
    'commit.gpgsign=false',
    'tag.gpgsign=false',
  ]
  const git = (...args: string[]) =>
    must(['git', ...settings.flatMap((one) => ['-c', one]), ...args], { cwd })
  const write = (file: string, text: string) => {
    mkdirSync(dirname(join(cwd, file)), { recursive: true })
    writeFileSync(join(cwd, file), text)
  }
  const commit = () => git('add', '--all').then(() => git('commit', '--message', 'change'))
  await git('init')
  write('crates/a.rs', 'a\n')
  write('Cargo.lock', lockFile('0.1.0', 'aa'))
  await commit()
  await git('tag', 'base')
  return { git, write, commit, isSkipped: (base = 'base') => isUnchanged(base, RUST_INPUTS, cwd) }
}

test('a change of other files, or only of the version, skips the Rust parts', async (t) => {
  const { write, commit, isSkipped } = await repository(t)
  write('ts/a.ts', 'a\n')
  write('Cargo.lock', lockFile('0.2.0', 'aa'))
  await commit()
  t.true(await isSkipped())
})

for (const [kind, file, text] of [
  ['an edited source', 'crates/a.rs', 'b\n'],
  ['a new source', 'crates/b.rs', 'b\n'],
  ['another dependency', 'Cargo.lock', lockFile('0.2.0', 'bb')],
] as const)
  test(`${kind} runs the Rust parts, committed or not`, async (t) => {
    const { write, commit, isSkipped } = await repository(t)
    write(file, text)
    t.false(await isSkipped())
    await commit()
    write('ts/a.ts', 'a later commit\n')
    await commit()
    t.false(await isSkipped())
  })

test('a deleted source runs the Rust parts', async (t) => {
  const { git, isSkipped } = await repository(t)
  await git('rm', 'crates/a.rs')
  t.false(await isSkipped())
})

test('nothing is skipped without the commit to compare with', async (t) => {
  const { isSkipped } = await repository(t)
  for (const base of ['', 'f'.repeat(40)]) t.false(await isSkipped(base))
  t.false(await isUnchanged('HEAD', RUST_INPUTS, scratch(t)))
})

test('the inputs have every file outside crates/ that Rust code names', (t) => {
  const sources = readdirSync(join(ROOT, 'crates'), { recursive: true, encoding: 'utf8' })
  const named = sources
    .filter((file) => file.endsWith('.rs'))
    .flatMap((file) => [
      ...readFileSync(join(ROOT, 'crates', file), 'utf8').matchAll(/"(?:\.\.\/)+([^"]+)"/g),
    ])
    .map(([, path = '']) => path)
    .filter((path) => existsSync(join(ROOT, path)))
  t.true(named.includes('docs/reference/options.md'))
  t.deepEqual(
    named.filter((path) => !RUST_INPUTS.includes(path)),
    [],
  )
})
