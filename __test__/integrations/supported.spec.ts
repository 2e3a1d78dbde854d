import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { explainBundled } from '../../ts/addon/platform.js'
import { checkVersionRange, HOSTS, installedVersion } from '../../ts/common/supported.js'
import { HOST_TESTS } from '../package/host-tests.mjs'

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
    page.split('\n').filter((line) => line.startsWith('| `hearsay/')),
    Object.entries(HOSTS).map(
      ([library, { entry, versions }]) => `| \`hearsay/${entry}\` | ${library} | ${versions.join(' | ')} |`,
    ),
  )
  t.deepEqual(Object.keys(HOST_TESTS), Object.keys(HOSTS))
})

test('the error in a bundle names the setting for Nitro 3', (t) => {
  t.regex(explainBundled('.output/server/index.mjs'), /Nitro 3 traceDeps: \['hearsay'\]/)
})
