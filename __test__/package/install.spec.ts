import { execFile } from 'node:child_process'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import { tools } from '../../scripts/build/tools.mjs'
import { checkLinks } from './installed-links.ts'

interface Ended {
  code: number
  stdout: string
  stderr: string
}

const root = fileURLToPath(new URL('../..', import.meta.url))
const folder = mkdtempSync(join(tmpdir(), 'hearsay-install-'))
/** A repository with the files of this one, also those that are not committed. */
const repository = join(folder, 'repository')
const QUIET = ['--no-audit', '--no-fund', '--offline', '--cache', join(folder, 'cache')]
const FROM_GIT = ['--allow-git=root', `git+${pathToFileURL(repository)}`]
/** The binary is the one that was built here. */
const BUILT = { HEARSAY_BUILT: root }
const LEND = `import { lendPackages } from ${JSON.stringify(new URL('../../scripts/release/rehearse/clone.mjs', import.meta.url))}
  lendPackages(process.cwd())`

function run(program: string, args: string[], cwd: string, env: NodeJS.ProcessEnv = {}): Promise<Ended> {
  const [file = program, ...first] = program === 'npm' ? tools.npm : [program]
  return promisify(execFile)(file, [...first, ...args], {
    cwd,
    env: { ...process.env, ...env },
    shell: process.platform === 'win32' && file === 'npm',
    maxBuffer: 1 << 26,
  }).then(
    ({ stdout, stderr }) => ({ code: 0, stdout, stderr }),
    ({ code, stdout, stderr }) => ({ code, stdout, stderr }),
  )
}

async function git(...args: string[]): Promise<string> {
  const author = ['-c', 'user.name=test', '-c', 'user.email=test@localhost', '-c', 'commit.gpgsign=false']
  const { code, stdout, stderr } = await run(
    'git',
    ['-c', 'safe.directory=*', ...author, ...args],
    repository,
  )
  if (code !== 0) throw new Error(`git ${args.join(' ')}: ${stderr}`)
  return stdout
}

/** An empty folder for an application. */
function application(name: string): string {
  const app = join(folder, name)
  mkdirSync(app)
  writeFileSync(join(app, 'package.json'), '{"private":true}')
  return app
}

/** Runs the README's example there. */
async function example(app: string): Promise<string[]> {
  const readme = readFileSync(join(root, 'README.md'), 'utf8')
  writeFileSync(join(app, 'example.mjs'), /```ts\n([\s\S]*?)```/.exec(readme)?.[1] ?? '')
  const { stdout, stderr } = await run(process.execPath, ['example.mjs'], app)
  return [...stdout.trim().replace(/\d+$/, 'N').split('\n'), stderr]
}

const SAYS = ['beta true', 'hello', 'token N', '']

test.before(async () => {
  mkdirSync(repository)
  const listed = [
    '-c',
    'safe.directory=*',
    'ls-files',
    '-z',
    '--cached',
    '--others',
    '--exclude-standard',
    '--deduplicate',
  ]
  const { stdout } = await run('git', listed, root)
  for (const name of stdout.split('\0').filter((name) => name !== '')) {
    try {
      cpSync(join(root, name), join(repository, name))
    } catch (error) {
      // Deleted, but not in a commit.
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
    }
  }
  // npm would install the packages of all tests into its clone, which takes two CPU minutes. A script links those that are here instead.
  const { devDependencies: _, ...manifest } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  manifest.scripts = { preprepare: 'node lend.mjs', ...manifest.scripts }
  writeFileSync(join(repository, 'package.json'), JSON.stringify(manifest))
  writeFileSync(join(repository, 'package-lock.json'), '{"lockfileVersion":3,"packages":{}}')
  writeFileSync(join(repository, 'lend.mjs'), LEND)
  await git('init', '--quiet', '--initial-branch=main')
  await git('config', 'core.compression', '0')
  await git('add', '--all')
  await git('commit', '--quiet', '--message=All')
})
test.after.always(() => rmSync(folder, { recursive: true, force: true }))

test.serial('npm installs a working library from a git URL', async (t) => {
  t.timeout(1_800_000)
  const app = application('from-git')
  const ended = await run('npm', ['install', ...QUIET, ...FROM_GIT], app, BUILT)
  t.is(ended.code, 0, ended.stderr)
  const docs = readdirSync(join(app, 'node_modules/hearsay/docs'))
  t.deepEqual([docs.includes('production'), docs.includes('.vitepress')], [true, false])
  checkLinks(t, app)
  t.deepEqual(await example(app), SAYS)
})

test.serial('npm pack in a clone builds what it packs, and the packed library works', async (t) => {
  t.timeout(1_800_000)
  // The packages of this clone, without its notes of what is built.
  // @ts-expect-error: a script without types
  const { lendPackages } = await import('../../scripts/release/rehearse/clone.mjs')
  lendPackages(repository)
  const changes = () => git('status', '--porcelain', '--untracked-files=no')
  const packed = await run('npm', ['pack'], repository, BUILT)
  t.is(packed.code, 0, packed.stderr)
  t.is(await changes(), '', 'the clone keeps its files')
  const failed = await run('npm', ['pack', '--pack-destination', 'missing'], repository, BUILT)
  t.not(failed.code, 0)
  t.is(await changes(), '', 'also if npm fails')
  const linked = await run('npm', ['install', ...QUIET, repository], application('by-path'), BUILT)
  t.is(linked.code, 0, linked.stderr)
  t.is(await changes(), '', 'also if a project installs it by its path')
  const name = readdirSync(repository).find((file) => file.endsWith('.tgz')) ?? ''
  const app = application('from-packed')
  const ended = await run('npm', ['install', ...QUIET, join(repository, name)], app)
  t.is(ended.code, 0, ended.stderr)
  const installed = JSON.parse(readFileSync(join(app, 'node_modules/hearsay/package.json'), 'utf8'))
  t.is(installed.scripts.prepare, undefined, 'npm warns of install scripts')
  checkLinks(t, app)
  t.deepEqual(await example(app), SAYS)
})

test.serial('a binary of another version is not taken from another clone', async (t) => {
  const [clone, built] = ['next-version', 'built'].map((name) => join(folder, name)) as [string, string]
  cpSync(repository, clone, {
    recursive: true,
    filter: (path) => !/node_modules|\.(node|tgz|git)$/.test(path),
  })
  mkdirSync(join(clone, 'node_modules'))
  writeFileSync(join(clone, 'node_modules/.package-lock.json'), '{}')
  mkdirSync(join(built, 'native'), { recursive: true })
  writeFileSync(join(built, 'package.json'), '{"version":"0.0.9"}')
  writeFileSync(join(built, 'native/hearsay.old.node'), '')
  const without = { HEARSAY_BUILT: built, PATH: folder }
  const ended = await run(process.execPath, ['scripts/build/setup.mjs', '--prepare'], clone, without)
  t.is(ended.code, 1)
  t.regex(ended.stderr, /the native addon is compiled here, which needs Rust/)
  t.false(existsSync(join(clone, 'native/hearsay.old.node')))
})

test.serial('npm says what went wrong, also when a script calls it below `npm test --silent`', async (t) => {
  const script = `import { run, tools } from ${JSON.stringify(new URL('../../scripts/build/tools.mjs', import.meta.url))}
    await run([...tools.npm, 'pack', './nothing-here'])`
  const silent = { npm_config_loglevel: 'silent' }
  const { stderr } = await run(process.execPath, ['--input-type=module', '--eval', script], folder, silent)
  t.regex(stderr, /nothing-here/)
})

const unix = process.platform === 'win32' ? test.skip : test.serial
unix('an installation that cannot build says why, and fails', async (t) => {
  t.timeout(1_800_000)
  const programs = join(folder, 'programs')
  mkdirSync(programs)
  writeFileSync(join(programs, 'cargo'), '#!/bin/sh\nexit 1\n', { mode: 0o755 })
  const app = application('without-rust')
  const env = { HEARSAY_BUILT: '', PATH: [programs, process.env.PATH].join(delimiter) }
  const ended = await run('npm', ['install', ...QUIET, ...FROM_GIT], app, env)
  t.not(ended.code, 0)
  t.regex(ended.stderr, /the native addon is compiled here, which needs Rust/)
  t.false(existsSync(join(app, 'node_modules/hearsay')))
})
