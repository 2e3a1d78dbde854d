import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, posix } from 'node:path'
import test from 'ava'
import { explainBundled } from '../../ts/addon/platform.ts'
import { checkVersionRange, HOSTS, installedVersion } from '../../ts/common/supported.ts'
import { HOST_TESTS } from '../package/host-tests.mjs'
import { listingsIn, read } from '../package/listings/manual.ts'

const range = ['4.4.0', '6.0.0'] as const

test('checkVersionRange() throws for a version that is too old, and warns for one that is too new', (t) => {
  const verdict = (...found: string[]) => checkVersionRange('cron', 'a-cron', range, found)
  for (const good of ['4.4.0', '4.10.1', '5.0.0-rc.1', '5.99.0+build']) t.is(verdict(good), undefined, good)
  for (const old of ['4.3.9', '3.99.99', '0.1.0']) {
    t.throws(() => verdict(old), {
      code: 'ERR_HEARSAY_VERSION',
      message: `hearsay/cron supports a-cron >=4.4.0 <6.0.0, and found ${old}`,
    })
  }
  t.is(verdict('6.0.0'), 'hearsay/cron supports a-cron >=4.4.0 <6.0.0, and found 6.0.0')
  t.is(verdict(), undefined, 'not found')
  t.is(verdict('3.0.0', '4.4.0'), undefined, 'the application has another one')
})

test('installedVersion() finds the version of a library that does not export its package.json', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-supported-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const library = join(directory, 'node_modules', '@some', 'library')
  mkdirSync(join(library, 'dist'), { recursive: true })
  writeFileSync(
    join(library, 'package.json'),
    '{"name":"@some/library","version":"1.2.3","exports":"./dist/a.js"}',
  )
  writeFileSync(join(library, 'dist', 'package.json'), '{"type":"commonjs"}')
  writeFileSync(join(library, 'dist', 'a.js'), '')
  t.is(installedVersion(join(directory, 'program.js'), '@some/library'), '1.2.3')
  t.is(installedVersion(join(directory, 'program.js'), '@some/other'), undefined)
  t.is(installedVersion('', '@some/library'), undefined)
})

test('the manual lists the versions that the run-time check accepts, and each library has tests', (t) => {
  const page = readFileSync(new URL('../../docs/production/toolchains.md', import.meta.url), 'utf8')
  t.deepEqual(
    page.split('\n').filter((line) => /^\| `hearsay[/`]/.test(line)),
    Object.entries(HOSTS).map(
      ([library, { entry, versions }]) =>
        `| \`${posix.join('hearsay', entry)}\` | ${library} | ${versions.join(' | ')} |`,
    ),
  )
  t.deepEqual(Object.keys(HOST_TESTS), Object.keys(HOSTS))
})

/** Packages in listings that are handed no part of hearsay. */
const BYSTANDERS = ['@fastify/cookie', 'socket.io-client', 'vitest', 'ws', 'zod']
/** The package of each name that the listings' prelude declares in place of a package that is not installed. */
const PACKAGE_OF: Record<string, string> = {
  mercurius: 'mercurius',
  CacheModule: '@nestjs/cache-manager',
  defineNitroPlugin: 'nitropack',
}

test('each library that a listing of the manual plugs into has supported versions', (t) => {
  // The prelude declares the names that listings use without an import.
  const prelude = read('__test__/package/listings/prelude.d.ts')
  const code = [prelude, ...listingsIn('js', 'ts').map(({ code }) => code)].join('\n')
  const imported: string[] =
    code.match(/(?<=\b(from |import |module |import\(|require\()')(@[\w-]+\/)?\w[\w.-]*(?=['/])/g) ?? []
  const uninstalled = /Packages that are not installed\n(.*?)\n\n/s.exec(prelude)?.[1] ?? ''
  const declared: string[] = uninstalled.match(/(?<=^declare (const|function) )\w+/gm) ?? []
  t.true(imported.includes('aedes') && declared.includes('mercurius'))
  const companions = Object.values(HOST_TESTS).flatMap((tests) => tests.companions ?? [])
  const known = ['hearsay', ...Object.keys(HOSTS), ...companions, ...BYSTANDERS]
  const used = [...imported, ...declared.map((name) => PACKAGE_OF[name] ?? name)]
  t.deepEqual(
    used.filter((name) => !known.includes(name)),
    [],
  )
})

test('installedVersion() finds each supported library that the repository has', (t) => {
  const { devDependencies } = JSON.parse(read('package.json'))
  for (const library of Object.keys(HOSTS).filter((name) => name in devDependencies))
    t.is(installedVersion(import.meta.url, library), devDependencies[library], library)
})

test('the error in a bundle names the setting for Nitro 3', (t) => {
  t.regex(explainBundled('.output/server/index.mjs'), /Nitro 3 traceDeps: \['hearsay'\]/)
})
