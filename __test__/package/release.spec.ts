import { execFile } from 'node:child_process'
import { appendFileSync, cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

interface Ended {
  code: number
  stdout: string
  stderr: string
}

const root = fileURLToPath(new URL('../..', import.meta.url))
const folder = mkdtempSync(join(tmpdir(), 'hearsay-release-'))
test.after.always(() => rmSync(folder, { recursive: true, force: true }))

function run(program: string, args: string[], cwd: string, env: NodeJS.ProcessEnv = {}): Promise<Ended> {
  return promisify(execFile)(program, args, {
    cwd,
    env: { ...process.env, ...env },
    maxBuffer: 1 << 28,
  }).then(
    ({ stdout, stderr }) => ({ code: 0, stdout, stderr }),
    ({ code, stdout, stderr }) => ({ code, stdout, stderr }),
  )
}

/** Copies the parts of the repository that the steps of a release read. */
function copy(name: string): string {
  const into = join(folder, name)
  const parts = ['scripts', 'crates', 'native', 'examples/deployment', 'docs/start', 'docs/production']
  const files = ['package.json', 'package-lock.json', 'Cargo.toml', 'Cargo.lock', 'CHANGELOG.md', 'README.md']
  for (const part of [...parts, ...files, 'docs/.vitepress/pages.mjs'])
    cpSync(join(root, part), join(into, part), {
      recursive: true,
      filter: (path) => !/\.node$|target$/.test(path),
    })
  return into
}

const release = (cwd: string, ...args: string[]): Promise<Ended> =>
  run(process.execPath, ['scripts/release/main.mjs', ...args], cwd)

test('the steps before a release, for the first version and for later ones', async (t) => {
  const clone = copy('steps')
  const { version } = JSON.parse(readFileSync(join(clone, 'package.json'), 'utf8'))
  const dated = (of: string): void => {
    const changelog = readFileSync(join(clone, 'CHANGELOG.md'), 'utf8')
    writeFileSync(
      join(clone, 'CHANGELOG.md'),
      changelog.replace(`## ${of}, unreleased`, `## ${of}, 2027-01-04`),
    )
  }
  t.is((await release(clone, 'published')).code, 0)
  for (const page of ['CHANGELOG.md', 'README.md', 'docs/production/upgrading.md'])
    t.notRegex(readFileSync(join(clone, page), 'utf8'), /on npm yet/, page)
  dated(version)
  t.like(await release(clone, 'check', `v${version}`), { code: 0, stderr: '' })

  for (const next of ['0.1.1', '1.0.0-beta.2']) {
    t.like(await release(clone, 'version', next), { code: 0, stderr: '' })
    const early = await release(clone, 'check', `v${next}`)
    t.is(early.stderr, `CHANGELOG.md still calls ${next} unreleased\n`)
    dated(next)
    t.like(await release(clone, 'check', `v${next}`), { code: 0, stderr: '' })
    // With this option cargo refuses a lock file that it would have to change, and so does the build.
    const locked = await run('cargo', ['metadata', '--format-version=1', '--locked', '--quiet'], clone)
    t.is(locked.code, 0, locked.stderr)
    const addon = JSON.parse(locked.stdout).packages.find(
      ({ name }: { name: string }) => name === 'hearsay-addon',
    )
    t.is(addon.version, next)
  }
  t.regex((await release(clone, 'version', 'v2')).stderr, /^v2 is not a version such as/)
  writeFileSync(join(clone, 'native/hearsay.cjs'), readFileSync(join(root, 'native/hearsay.cjs')))
  t.is(
    (await release(clone, 'check')).stderr,
    `native/hearsay.cjs says ${version}, package.json 1.0.0-beta.2\n`,
  )
})

test('under a scoped name, the texts install the library by an alias', async (t) => {
  const clone = copy('scoped')
  const manifest = JSON.parse(readFileSync(join(clone, 'package.json'), 'utf8'))
  writeFileSync(join(clone, 'package.json'), JSON.stringify({ ...manifest, release: { name: '@a/b' } }))
  t.is((await release(clone, 'published')).code, 0)
  for (const file of ['README.md', 'docs/start/getting-started.md', 'examples/deployment/Dockerfile'])
    t.regex(readFileSync(join(clone, file), 'utf8'), /npm install .*hearsay@npm:@a\/b$/m, file)
})

test('nothing is packed for a release while its texts are of an unpublished version', async (t) => {
  const clone = copy('texts')
  // @ts-expect-error: a script without types
  const { write } = await import('../../scripts/release/install-texts.mjs')
  write('before', clone)
  const { code, stderr } = await release(
    clone,
    'pack',
    '--rehearsal',
    '--binaries',
    'native',
    '--into',
    'tarballs',
  )
  t.is(code, 1)
  t.regex(stderr, /README\.md.* say that hearsay is not on npm/)
})

test('a release that broke off goes on where it was, whatever npm warns of', async (t) => {
  t.timeout(1_800_000)
  // Each package costs five starts of npm, and two platforms are enough to fail in the middle.
  const clone = copy('publish')
  const targets = join(clone, 'scripts/release/binaries/targets.mjs')
  appendFileSync(targets, 'TARGETS.length = 2\n')
  const { packageOf, TARGETS } = await import(pathToFileURL(targets).href)
  // @ts-expect-error: a script without types
  const { pack } = await import('../../scripts/release/stage.mjs')
  const {
    version,
    release: { name: library },
  } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  const names: string[] = [...TARGETS.map(({ suffix }: { suffix: string }) => packageOf(suffix)), library]
  const folders = names.map((name) => {
    const into = join(folder, 'packages', name)
    mkdirSync(into, { recursive: true })
    writeFileSync(join(into, 'package.json'), JSON.stringify({ name, version }))
    return into
  })
  await pack(folders, join(folder, 'tarballs'))

  const published = new Map<string, { versions: object }>()
  let refusals = 1
  const registry = createServer((request, response) => {
    const name = decodeURIComponent(request.url ?? '').slice(1)
    const say = (status: number, body: object): void =>
      void response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body))
    if (request.method !== 'PUT') {
      const found = published.get(name)
      return found === undefined ? say(404, { error: 'not found' }) : say(200, found)
    }
    let body = ''
    request.on('data', (data) => {
      body += data
    })
    request.on('end', () => {
      if (published.has(name)) return say(403, { error: 'cannot publish over a published version' })
      if (published.size === 1 && refusals-- > 0) return say(403, { error: 'not now' })
      published.set(name, JSON.parse(body))
      // The second one arrives, but its answer does not.
      published.size === 2 ? say(403, { error: 'lost' }) : say(201, { ok: true })
    })
  }).listen(0, '127.0.0.1')
  await new Promise((resolve) => registry.once('listening', resolve))
  t.teardown(() => registry.close())
  const { port } = registry.address() as AddressInfo
  const settings = join(folder, 'npmrc')
  writeFileSync(settings, `registry=http://127.0.0.1:${port}/\n//127.0.0.1:${port}/:_authToken=of-the-test\n`)
  const env = {
    npm_config_userconfig: settings,
    npm_config_registry: `http://127.0.0.1:${port}/`,
    npm_config_cache: join(folder, 'cache'),
    // From version 11 on, npm warns of a setting that it does not know.
    npm_config_of_the_test: '1',
    ACTIONS_ID_TOKEN_REQUEST_URL: undefined,
  }
  const publish = (...more: string[]): Promise<Ended> =>
    run(
      process.execPath,
      ['scripts/release/main.mjs', 'publish', '--into', join(folder, 'tarballs'), ...more],
      clone,
      env,
    )

  const broken = await publish()
  t.is(broken.code, 1)
  t.regex(broken.stderr, /was not published; run again: what is there is left alone\n$/)
  t.is(published.size, 1)
  const trial = await publish('--dry-run')
  t.is(trial.code, 0, trial.stderr)
  t.is(published.size, 1)
  const whole = await publish()
  t.is(whole.code, 0, whole.stderr)
  t.is(whole.stdout.match(/ is published already$/gm)?.length, 1)
  t.deepEqual([...published.keys()].sort(), [...names].sort())
  t.is([...published.keys()].at(-1), library)
})
