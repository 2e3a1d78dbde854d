import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

const root = fileURLToPath(new URL('../..', import.meta.url))

/** What may be shipped inside the addon. */
const SHIPPED = [
  '0BSD',
  'Apache-2.0',
  'Apache-2.0 WITH LLVM-exception',
  'BSD-2-Clause',
  'BSD-3-Clause',
  'CC0-1.0',
  'ISC',
  'MIT',
  'MIT-0',
  'Unicode-3.0',
  'Unlicense',
  'Zlib',
]
/** What may help to build and test, and is shipped to nobody. */
const USED = [...SHIPPED, 'BlueOak-1.0.0', 'Python-2.0', 'PSF-2.0', 'CC-BY-4.0', 'WTFPL']

/** Is a licence expression (SPDX, or the old slash for OR) satisfied by these licences alone? */
function allowed(expression: string, licences: readonly string[]): boolean {
  const tokens = expression.replaceAll('/', ' OR ').match(/\(|\)|[^\s()]+/g) ?? []
  let at = 0
  const one = (): boolean => {
    if (tokens[at] === '(') {
      at++
      const inner = or()
      at++
      return inner
    }
    let name = tokens[at++] ?? ''
    if (tokens[at] === 'WITH') {
      name = `${name} WITH ${tokens[at + 1]}`
      at += 2
    }
    return licences.includes(name)
  }
  const and = (): boolean => {
    let all = one()
    while (tokens[at] === 'AND') {
      at++
      all = one() && all
    }
    return all
  }
  const or = (): boolean => {
    let any = and()
    while (tokens[at] === 'OR') {
      at++
      any = and() || any
    }
    return any
  }
  return tokens.length > 0 && or() && at === tokens.length
}

test('licence expressions are read rightly', (t) => {
  t.true(allowed('MIT OR GPL-3.0-only', SHIPPED))
  t.true(allowed('(MIT OR Apache-2.0) AND Unicode-3.0', SHIPPED))
  t.true(allowed('MIT/Apache-2.0', SHIPPED))
  t.true(allowed('GPL-2.0 OR Apache-2.0 WITH LLVM-exception', SHIPPED))
  t.false(allowed('MIT AND GPL-3.0-only', SHIPPED))
  t.false(allowed('Apache-2.0 WITH other-exception', SHIPPED))
  t.false(allowed('LGPL-3.0-or-later', SHIPPED))
  t.false(allowed('', SHIPPED))
})

test('every crate may be shipped', async (t) => {
  const { stdout } = await promisify(execFile)(
    'cargo',
    ['metadata', '--format-version=1', '--locked', '--quiet'],
    { cwd: root, maxBuffer: 1 << 28 },
  )
  const packages: { name: string; version: string; license: string | null }[] = JSON.parse(stdout).packages
  t.true(packages.length > 50)
  const wrong = packages.filter(({ license }) => !allowed(license ?? '', SHIPPED))
  t.deepEqual(
    wrong.map(({ name, version, license }) => `${name} ${version}: ${license}`),
    [],
  )
})

test('the package comes with the licences of all crates and npm packages in it', async (t) => {
  // @ts-expect-error: a script without types
  const { notices } = await import('../../scripts/release/notices.mjs')
  const committed = readFileSync(join(root, 'LICENSE-THIRD-PARTY'), 'utf8')
  for (const crate of ['tokio', 'libloading', 'napi', 'windows-sys', 'dns-lookup', 'cross-spawn', 'path-key'])
    t.regex(committed, new RegExp(`^- ${crate} \\d`, 'm'))
  // What only helps to compile is in no binary.
  t.notRegex(committed, /^- (syn|napi-derive|hearsay-\w+) /m)
  t.true(committed === (await notices()), 'npm run release:notices writes it anew')
})

test('the SBOM has every shipped crate and npm package once, with its licence, and says who needs it', async (t) => {
  // @ts-expect-error: a script without types
  const { sbom } = await import('../../scripts/release/notices.mjs')
  const { components, dependencies, metadata } = await sbom()
  const listed = readFileSync(join(root, 'LICENSE-THIRD-PARTY'), 'utf8').matchAll(
    /^- (\S+) (\S+) \((.*)\)$/gm,
  )
  const wanted = new Set([...listed].map(([, name, version, licence]) => `${name} ${version} ${licence}`))
  const found = components.map(
    ({ name, version, licenses }: { name: string; version: string; licenses: { expression: string }[] }) =>
      `${name} ${version} ${licenses[0]?.expression}`,
  )
  t.deepEqual(found.sort(), [...wanted].sort())
  for (const { name, hashes } of components) t.regex(hashes[0].content, /^([0-9a-f]{64}){1,2}$/, name)
  const needs = new Map<string, string[]>(
    dependencies.map(({ ref, dependsOn }: { ref: string; dependsOn: string[] }) => [ref, dependsOn]),
  )
  const reached = new Set<string>([metadata.component['bom-ref']])
  for (const ref of reached) for (const other of needs.get(ref) ?? []) reached.add(other)
  t.is(reached.size, components.length + 1)
})

test('every npm package that helps to build may be used', (t) => {
  const lock = JSON.parse(readFileSync(join(root, 'package-lock.json'), 'utf8'))
  const entries = Object.entries<{ license?: string }>(lock.packages).filter(([path]) => path !== '')
  t.true(entries.length > 50)
  const wrong: string[] = []
  for (const [path, { license }] of entries) {
    if (!allowed(license ?? licenceOf(path), USED)) wrong.push(`${path}: ${license}`)
  }
  t.deepEqual(wrong, [])
})

/** Some packages of the lock file say their licence only in an old form of their manifest. */
function licenceOf(path: string): string {
  try {
    const { license, licenses } = JSON.parse(readFileSync(join(root, path, 'package.json'), 'utf8'))
    if (typeof license === 'string') return license
    return license?.type ?? licenses?.[0]?.type ?? ''
  } catch {
    return ''
  }
}
