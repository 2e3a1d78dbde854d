import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import { build } from 'esbuild'
import { publint } from 'publint'
import { must, tools } from '../../scripts/build/tools.mjs'
import { checkLinks } from './installed-links.ts'
import { typeErrors } from './type-errors.ts'

interface Packed {
  app: string
  installed: string[]
  strangers: string[]
  real: string[]
  tarballs: { name: string; file: string; unpackedSize: number; files: string[] }[]
  examples: { name: string; ok: boolean }[]
}

const exec = promisify(execFile)
const root = fileURLToPath(new URL('../..', import.meta.url))
const folder = mkdtempSync(join(tmpdir(), 'hearsay-package-'))
const manifest = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
let packed: Packed

test.before(async () => {
  const script = join(root, '__test__/package/packed.mjs')
  const ended = await exec(process.execPath, [script, '--into', folder], { timeout: 110_000 }).catch(
    (failed) => failed,
  )
  if (!ended.stdout) throw ended
  packed = JSON.parse(ended.stdout)
})
test.after.always(() => rmSync(folder, { recursive: true, force: true }))

test('npm install brings the library and one binary, and asks for nothing else', (t) => {
  t.is(packed.installed.length, 2, packed.installed.join())
  const [binary = '', library] = packed.installed
  t.is(library, 'hearsay')
  t.true(packed.real.includes(binary.replace('@hearsay-gossip/hearsay-', '')), binary)
  t.deepEqual(packed.strangers, [])
})

test('the example of the README runs from there: as ESM, as CommonJS, in a worker', (t) => {
  t.deepEqual(
    packed.examples.map(({ name }) => name),
    ['example.mjs', 'example.cjs', 'worker.mjs'],
  )
  for (const example of packed.examples) t.true(example.ok, JSON.stringify(example))
})

test('the installed package serves the playground', async (t) => {
  const cli = join(packed.app, 'node_modules/hearsay', manifest.bin.hearsay)
  const child = spawn(process.execPath, [cli, 'playground', '--json'], { cwd: packed.app })
  t.teardown(() => child.kill())
  const [line] = await once(child.stdout, 'data')
  t.regex(await (await fetch(JSON.parse(line).url)).text(), /<title>hearsay playground/)
})

test('what is published has no script; no dependency, and no optional dependency before a release', (t) => {
  const published = JSON.parse(readFileSync(join(packed.app, 'node_modules/hearsay/package.json'), 'utf8'))
  for (const name of ['scripts', 'dependencies', 'devDependencies']) t.false(name in published, name)
  t.false('dependencies' in manifest)
  t.false('optionalDependencies' in manifest)
})

test('what is packed is small and has no sources, tests or stray binaries', (t) => {
  const [library, binary] = packed.tarballs
  const wanted =
    /^(package\.json|LICENSE-(MIT|APACHE)|native\/hearsay\.d?\.?cts|native\/hearsay\.cjs|dist\/[\w/-]+\.((bundle\.)?js|cjs|d\.c?ts|html))$/
  const manual =
    library?.files.filter((file) =>
      /^([A-Z]+\.md|examples\/.+|docs\/\w[\w./-]+\.(md|svg|png|json|yml))$/.test(file),
    ) ?? []
  for (const file of library?.files ?? []) if (!manual.includes(file)) t.regex(file, wanted)
  const manualBytes = manual.reduce(
    (sum, file) => sum + statSync(join(packed.app, 'node_modules/hearsay', file)).size,
    0,
  )
  t.true(manualBytes < 1_600_000, `${manualBytes} bytes of manual`)
  for (const file of library?.files.filter((name) => /\.c?js$/.test(name)) ?? []) {
    const text = readFileSync(join(packed.app, 'node_modules/hearsay', file), 'utf8')
    t.false(text.includes('sourceMappingURL'), `${file} names a map that is not there`)
  }
  t.is(binary?.files.filter((file) => file.endsWith('.node')).length, 1)
  for (const name of ['MIT', 'APACHE', 'THIRD-PARTY']) t.true(binary?.files.includes(`LICENSE-${name}`), name)
  t.log(packed.tarballs.map(({ name, unpackedSize }) => `${name} ${unpackedSize} B`).join(', '))
  // The release checks the size of the binary (`scripts/release/main.mjs pack`).
  // Written for readers, as stack traces point there; packed it has a quarter of this.
  t.true((library?.unpackedSize ?? 0) - manualBytes < 2_800_000, `${library?.unpackedSize} bytes of library`)
})

test('the installed manual links by URL only to files that the package lacks', (t) =>
  checkLinks(t, packed.app))

test('every page that the installed types, messages and pages name is installed too', (t) => {
  const installed = join(packed.app, 'node_modules/hearsay')
  const targets = (packed.tarballs[0]?.files ?? []).flatMap((file) => {
    const text = readFileSync(join(installed, file), 'utf8')
    if (!file.endsWith('.md')) return text.match(/(?<![\w/])(docs\/[\w./-]+|[A-Z]+)\.md\b/g) ?? []
    return (text.match(/(?<=\]\()(?!\w+:)[^)#\s]+/g) ?? []).map((link) => join(dirname(file), link))
  })
  t.true(targets.includes('SECURITY.md') && targets.length > 50)
  t.deepEqual(
    targets.filter((target) => !existsSync(join(installed, target))),
    [],
  )
})

test('stack traces of the library point to lines that people can read', (t) => {
  const files = packed.tarballs[0]?.files.filter((name) => /^dist\/.*\.cjs$/.test(name)) ?? []
  t.true(files.length > 10)
  for (const file of files) {
    const text = readFileSync(join(packed.app, 'node_modules/hearsay', file), 'utf8')
    // A minified file has thousands of characters in a line.
    t.true(text.length / text.split('\n').length < 100, file)
  }
})

test('the example of the manual for tests passes, and its process ends', async (t) => {
  const manual = readFileSync(join(root, 'docs/guides/development.md'), 'utf8')
  const example = /## Test crashes[\s\S]*?```js\n([\s\S]*?)```/.exec(manual)?.[1] ?? ''
  t.true(example.includes("from 'hearsay/testing'"))
  writeFileSync(join(packed.app, 'example.test.mjs'), example)
  const { stdout } = await exec(process.execPath, ['--test', '--test-reporter=tap', 'example.test.mjs'], {
    cwd: packed.app,
    env: { ...process.env, NODE_TEST_CONTEXT: undefined },
  })
  t.regex(stdout, /^# pass 1$/m)
})

test('publint has nothing to say', async (t) => {
  const tarball = readFileSync(packed.tarballs[0]?.file ?? '')
  const bytes = tarball.buffer.slice(tarball.byteOffset, tarball.byteOffset + tarball.byteLength)
  const { messages } = await publint({ pack: { tarball: bytes as ArrayBuffer }, strict: true })
  t.deepEqual(messages, [])
})

test('its types are right for every resolution, by import and by require', async (t) => {
  t.timeout(600_000)
  const cli = createRequire(import.meta.url).resolve('@arethetypeswrong/cli/package.json')
  const { bin } = JSON.parse(readFileSync(cli, 'utf8'))
  const line = [join(cli, '..', bin.attw), packed.tarballs[0]?.file ?? '', '--format', 'json']
  const { stdout } = await exec(process.execPath, line, { maxBuffer: 1 << 26 })
  const { analysis } = JSON.parse(stdout)
  t.false(analysis.types === false)
  t.deepEqual(analysis.problems, [])
})

test('bundled as an ES module and as CommonJS it finds the installed addon, or names the setting', async (t) => {
  const script = `import { Cluster } from 'hearsay'
    Cluster.start().then((cluster) => cluster.stop(), (error) => console.log(error.code, error.message))`
  const elsewhere = mkdtempSync(join(tmpdir(), 'hearsay-bundle-'))
  t.teardown(() => rmSync(elsewhere, { recursive: true, force: true }))
  for (const format of ['esm', 'cjs'] as const) {
    const name = `bundle.${format === 'esm' ? 'mjs' : 'cjs'}`
    const outfile = join(packed.app, name)
    const stdin = { contents: script, resolveDir: packed.app }
    await build({ stdin, outfile, format, bundle: true, platform: 'node', logLevel: 'silent' })
    const beside = await exec(process.execPath, [outfile], { cwd: elsewhere })
    t.is(beside.stdout, '', format)
    cpSync(outfile, join(elsewhere, name))
    const alone = await exec(process.execPath, [name], { cwd: elsewhere })
    t.regex(alone.stdout, /^ERR_HEARSAY_ADDON .*was bundled into .*esbuild --external:hearsay/, format)
  }
})

test('a bundle serves the live page without a file beside it', async (t) => {
  const contents = `import { Cluster } from 'hearsay'
    const cluster = await Cluster.start()
    const { url } = await cluster.listen({ port: 0 })
    console.log(await (await fetch(url)).text())
    await cluster.stop()`
  const outfile = join(packed.app, 'page.mjs')
  const stdin = { contents, resolveDir: packed.app }
  await build({ stdin, outfile, format: 'esm', bundle: true, platform: 'node' })
  const { stdout } = await exec(process.execPath, [outfile])
  const { livePage } = await import(new URL('../../scripts/build/pages.mjs', import.meta.url).href)
  t.is(stdout, `${livePage()}\n`)
})

test('`npm pkg fix`, which `npm publish` advises, changes no manifest', async (t) => {
  for (const source of [root, join(packed.app, 'node_modules/hearsay')]) {
    const cwd = mkdtempSync(join(folder, 'fix-'))
    const before = readFileSync(join(source, 'package.json'), 'utf8')
    writeFileSync(join(cwd, 'package.json'), before)
    await must([...tools.npm, 'pkg', 'fix'], { cwd })
    t.is(readFileSync(join(cwd, 'package.json'), 'utf8'), before)
  }
})

test('a bundle needs no second file for parts to load later', async (t) => {
  const stdin = {
    contents: "export * from 'hearsay'; export * from 'hearsay/testing'",
    resolveDir: packed.app,
  }
  const how = { bundle: true, splitting: true, format: 'esm', platform: 'node', write: false } as const
  const { outputFiles } = await build({ stdin, outdir: packed.app, ...how })
  t.is(outputFiles.length, 1)
})

test('import and require give one copy', async (t) => {
  const script = "import('hearsay').then((m) => console.log(m.Cluster === require('hearsay').Cluster))"
  const { stdout } = await exec(process.execPath, ['--eval', script], { cwd: packed.app })
  t.is(stdout, 'true\n')
})

test('classes have the names by which they are exported', async (t) => {
  const script = `const wrong = Object.entries(require('hearsay')).filter(([name, value]) => /^class /.test(String(value)) && value.name !== name)
    console.log(wrong.length, Object.values(require('hearsay')).filter((value) => /^class /.test(String(value))).length > 3)`
  const { stdout } = await exec(process.execPath, ['--eval', script], { cwd: packed.app })
  t.is(stdout, '0 true\n')
})

const consumers = {
  // A service as the manual describes it: no cast anywhere.
  'service.mts': `import { Cluster, type ClusterOptions, type Member } from 'hearsay'
import { setCluster } from 'hearsay/next'
interface Schema {
  state: { [key: \`flags/\${string}\`]: { on: boolean }; [key: \`online/\${string}\`]: { since: number }; leader: string }
  topics: { 'cache.invalidate': string; reload: undefined }
  queries: { 'disk-free': (path: string) => number; stats: () => { load: number } }
}
const { SEEDS, KEY, SHUTDOWN_MS } = process.env
const options: ClusterOptions = { name: process.env['NAME'], seeds: SEEDS?.split(','), keys: KEY === undefined ? undefined : [KEY] }
const timeoutMs = SHUTDOWN_MS === undefined ? undefined : Number(SHUTDOWN_MS)
const control = new AbortController()
const signal: AbortSignal | undefined = timeoutMs === undefined ? undefined : control.signal
const cluster = await Cluster.start<Schema>(options)
await cluster.ready({ members: 2, timeoutMs, signal })
await cluster.waitFor({ members: 2, timeoutMs, signal })
await cluster.join(['127.0.0.1:1'], { timeoutMs, signal })
await setCluster(cluster)
export const log = (other: Cluster): string[] => other.members({ tags: { role: 'api' } }).map((m: Member) => m.name)
log(cluster)
cluster.respond('stats', () => ({ load: 1 }))
cluster.respond('disk-free', async (path) => path.length)
cluster.subscribe('cache.invalidate', (key, { from }) => console.log(key.length, from))
cluster.broadcast('reload')
const { load } = await cluster.request('api-2', 'stats')
const free = await cluster.request('api-2', 'disk-free', '/', { timeoutMs, signal })
console.log(load + free)
for (const [key, flag] of cluster.state.entries({ prefix: 'flags/' })) console.log(key, flag.on)
for await (const change of cluster.state.watch('online/', { signal })) if (change.type === 'set') console.log(change.value.since)
for await (const { from, value, error } of cluster.query('stats')) console.log(from, error ? error.code : value.load)
const { version } = cluster.state.set('leader', cluster.self.name)
await cluster.state.spread('leader', { version, others: 1, timeoutMs, signal })
await cluster.leave({ timeoutMs })
`,
  'esm.mts': `import { Cluster, type Member } from 'hearsay'
import CacheHandler, { setCluster } from 'hearsay/next'
import { createTestCluster } from 'hearsay/testing'
export const names = async (): Promise<string[]> => (await Cluster.start()).members().map((m: Member) => m.name)
export const five = () => createTestCluster(5)
export const shared = async () => setCluster(await Cluster.start())
export const own = class extends CacheHandler {}
`,
  'commonjs.cts': `import hearsay = require('hearsay')
export const start = (): Promise<hearsay.Cluster> => hearsay.Cluster.start({ name: 'a' })
// @ts-expect-error a name is a string
export const wrong = (): Promise<hearsay.Cluster> => hearsay.Cluster.start({ name: 1 })
`,
  'deep.mts': `// @ts-expect-error no deep paths
import 'hearsay/dist/cluster.js'
`,
  // What Express and NestJS projects have: `import` that is compiled to `require`, and a resolution that
  // knows no `exports`.
  'plain.ts': `import { Cluster } from 'hearsay'
import { createTestCluster } from 'hearsay/testing'
export const start = (): Promise<Cluster> => Cluster.start({ name: 'a' })
// @ts-expect-error a name is a string
export const wrong = (): Promise<Cluster> => Cluster.start({ name: 1 })
export const five = () => createTestCluster(5)
`,
}
const modules = {
  nodenext: ['service.mts', 'esm.mts', 'commonjs.cts', 'deep.mts', 'plain.ts'],
  preserve: ['esm.mts', 'deep.mts', 'plain.ts'],
  commonjs: ['plain.ts', '--moduleResolution', 'node10', '--ignoreDeprecations', '6.0'],
}

for (const [module, files] of Object.entries(modules)) {
  test.serial(`its declarations compile in a user's project: module ${module}`, (t) => {
    t.timeout(600_000)
    for (const [name, text] of Object.entries(consumers)) writeFileSync(join(packed.app, name), text)
    const flags = `--exactOptionalPropertyTypes --target es2023 --lib es2023,esnext.disposable --module ${module}`
    t.deepEqual(typeErrors(packed.app, [...flags.split(' '), ...files]), [])
  })
}
