import { execFile } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import {
  causeMessages,
  explainLoadFailure,
  type Platform,
  PREBUILT_PLATFORMS,
  packageOf,
  packageSuffixOf,
  platformName,
} from '../../ts/addon/platform.ts'
import { installed } from '../support/installed.ts'

const root = fileURLToPath(new URL('../..', import.meta.url))
const glibc: Platform = { os: 'linux', arch: 'x64', libc: 'glibc', glibc: '2.36' }
const musl: Platform = { os: 'linux', arch: 'arm64', libc: 'musl', glibc: null }

test('every target in package.json has a suffix, a scoped package and an entry in the loader', (t) => {
  const { napi } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  t.is(napi.targets.length, PREBUILT_PLATFORMS.length)
  const loader = readFileSync(join(root, 'native/hearsay.cjs'), 'utf8')
  for (const suffix of PREBUILT_PLATFORMS) {
    t.is(packageOf(suffix), `${napi.packageName}-${suffix}`)
    t.regex(packageOf(suffix), /^@[\w-]+\//, "npm's spam filter rejects such names without a scope")
    t.true(loader.includes(`require('${packageOf(suffix)}')`), suffix)
  }
  t.is(packageSuffixOf(glibc), 'linux-x64-gnu')
  t.is(packageSuffixOf(musl), 'linux-arm64-musl')
  t.is(packageSuffixOf({ ...musl, os: 'darwin', libc: null }), 'darwin-arm64')
  t.is(packageSuffixOf({ ...glibc, os: 'win32', libc: null }), 'win32-x64-msvc')
  t.is(platformName(glibc), 'linux-x64 (glibc 2.36)')
  t.is(platformName(musl), 'linux-arm64 (musl)')
})

test('a load error names the platform, the package and the chain of causes', (t) => {
  const chain = new Error('Cannot find native binding.', {
    cause: new Error("Cannot find module '@hearsay-gossip/hearsay-linux-x64-gnu'\nRequire stack:", {
      cause: new Error("Cannot find module './hearsay.linux-x64-gnu.node'"),
    }),
  })
  t.deepEqual(causeMessages(chain), [
    "Cannot find module './hearsay.linux-x64-gnu.node'",
    "Cannot find module '@hearsay-gossip/hearsay-linux-x64-gnu'",
    'Cannot find native binding.',
  ])
  const absent = new Error("Cannot find module '@hearsay-gossip/hearsay-linux-x64-gnu'")
  t.regex(
    explainLoadFailure(glibc, absent),
    /linux-x64 \(glibc 2\.36\): the package @hearsay-gossip\/hearsay-linux-x64-gnu is not installed/,
  )
  const old = new Error("libc.so.6: version `GLIBC_2.28' not found")
  t.regex(
    explainLoadFailure(glibc, old),
    /hearsay-linux-x64-gnu is installed but does not load \(tried: .*GLIBC_2\.28/,
  )
  t.regex(explainLoadFailure(glibc, old, ['linux-x64-gnu']), /built with a newer glibc; build it/)
  const disabled = new Error('Cannot load native addon because loading addons is disabled.')
  t.regex(explainLoadFailure(glibc, disabled), /with --permission add --allow-addons/)
  t.regex(
    explainLoadFailure({ ...glibc, arch: 's390x' }, absent),
    /no binary for this platform, only for linux-x64-gnu/,
  )
})

async function failure(cwd: string): Promise<{ code: string; message: string; depth: number }> {
  const script = `import { Cluster } from 'hearsay'
    const e = await Cluster.start().catch((e) => e)
    let depth = 0
    for (let at = e.cause; at; at = at.cause) depth++
    console.log(JSON.stringify({ code: e.code, message: e.message, depth }))`
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', script], {
    cwd,
  })
  return JSON.parse(stdout)
}

test('start() names the missing package if no binary is installed', async (t) => {
  const { folder } = installed(t)
  const { code, message, depth } = await failure(folder)
  t.is(code, 'ERR_HEARSAY_ADDON')
  t.regex(message, /the package @hearsay-gossip\/hearsay-\S+ is not installed/)
  t.true(message.includes(`${process.platform}-${process.arch}`))
  t.true(depth >= 2)
})

test('start() says that a package was built for another platform, and advises no reinstall', async (t) => {
  const { folder, hearsay } = installed(t)
  const other = process.platform === 'darwin' ? 'linux-x64-gnu' : 'darwin-arm64'
  writeFileSync(join(hearsay, `native/hearsay.${other}.node`), '')
  const { code, message } = await failure(folder)
  t.is(code, 'ERR_HEARSAY_ADDON')
  t.true(
    message.includes(`built only for ${other}; build it for ${process.platform}-${process.arch}`),
    message,
  )
  t.notRegex(message, /reinstall/)
})

test('start() distinguishes a binary that fails to load from a missing one', async (t) => {
  const { folder, hearsay } = installed(t)
  for (const suffix of PREBUILT_PLATFORMS)
    writeFileSync(join(hearsay, `native/hearsay.${suffix}.node`), 'not a library')
  const { code, message } = await failure(folder)
  t.is(code, 'ERR_HEARSAY_ADDON')
  t.regex(message, /the binary @hearsay-gossip\/hearsay-\S+ is installed but does not load/)
})

test('the committed loader and types match the built addon', (t) => {
  const addon = createRequire(import.meta.url)('../../native/hearsay.cjs') as Record<string, unknown>
  const loader = readFileSync(join(root, 'native/hearsay.cjs'), 'utf8')
  const types = readFileSync(join(root, 'native/hearsay.d.cts'), 'utf8').replace(/\/\*\*[\s\S]*?\*\//g, '')
  const sorted = (names: Iterable<string>): string[] => [...new Set(names)].sort()
  const own = (name: string): boolean => name !== '__napiBindingTarget'

  const exported = sorted(Object.keys(addon).filter(own))
  const listed = [...loader.matchAll(/^module\.exports\.(\w+) = nativeBinding/gm)].map(
    (found) => found[1] ?? '',
  )
  t.deepEqual(sorted(listed), exported)
  const declared = types.matchAll(/^export declare (?:class|function|const) (\w+)/gm)
  t.deepEqual(sorted([...declared].map((found) => found[1] ?? '').filter(own)), exported)

  for (const [, name = '', body = ''] of types.matchAll(/^export declare class (\w+) \{([\s\S]*?)^\}/gm)) {
    const built = addon[name] as { prototype: object }
    const members = (of: object, without: string[]): string[] =>
      Object.getOwnPropertyNames(of).filter((member) => !without.includes(member))
    const builtMembers = [
      ...members(built.prototype, ['constructor']),
      ...members(built, ['length', 'name', 'prototype', 'arguments', 'caller']),
    ]
    const declaredMembers = [...body.matchAll(/^ {2}(?:static |get |set |readonly )?(\w+)[(:]/gm)].map(
      (found) => found[1] ?? '',
    )
    t.deepEqual(
      sorted(declaredMembers.filter((member) => member !== 'constructor')),
      sorted(builtMembers),
      name,
    )
  }
})
