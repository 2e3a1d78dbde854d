// The package works under any name: published in a scope, and installed directly or by an alias.
import { execFile } from 'node:child_process'
import {
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import { build } from 'esbuild'
import { exampleFiles, install, runExamples } from './packed.mjs'

const SCOPED = '@hearsay-gossip/hearsay'
const exec = promisify(execFile)
const root = join(import.meta.dirname, '../..')

function directory(t: ExecutionContext): string {
  const path = realpathSync(mkdtempSync(join(tmpdir(), 'hearsay-names-')))
  t.teardown(() => rmSync(path, { recursive: true, force: true }))
  return path
}

const example = (file: string, name: string): string =>
  (exampleFiles()[file] ?? '').replace("'hearsay'", `'${name}'`)

async function bundle(contents: string, resolveDir: string, format: 'esm' | 'cjs'): Promise<string> {
  const stdin = { contents, resolveDir }
  const { outputFiles } = await build({
    stdin,
    format,
    bundle: true,
    platform: 'node',
    write: false,
    logLevel: 'error',
  })
  return outputFiles[0]?.text ?? ''
}

/** Gives every module a `fs` whose functions do nothing, as `jest.mock('fs')` does. */
const MOCK_FS = `const Module = require('node:module')
const load = Module._load
const mock = Object.fromEntries(Object.keys(require('node:fs')).map((name) => [name, () => {}]))
Module._load = (name, ...rest) => (/^(node:)?fs$/.test(name) ? mock : load(name, ...rest))
`

/** Spells the package's command differently, as Yarn 4 does. */
function respellCommand(directory: string): void {
  const file = join(directory, 'package.json')
  writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(file, 'utf8')), bin: 'dist/cli.cjs' }))
}

for (const alias of [SCOPED, 'hearsay', 'cluster-library']) {
  test.serial(`the scoped package runs as ${alias}: directly, in a bundle, and for Next.js`, async (t) => {
    t.timeout(600_000)
    const { app } = await install(directory(t), { name: SCOPED, alias })
    if (alias !== 'hearsay') {
      // An unrelated package with the plain name must not be mistaken for this one.
      mkdirSync(join(app, 'node_modules/hearsay'))
      writeFileSync(join(app, 'node_modules/hearsay/package.json'), '{"name":"hearsay","version":"0.1.0"}')
    }
    const [esm, cjs] = [example('example.mjs', alias), example('example.cjs', alias)]
    const results = await runExamples(app, undefined, {
      'example.mjs': esm,
      'example.cjs': cjs,
      'bundle.mjs': await bundle(esm, app, 'esm'),
      'bundle.cjs': await bundle(cjs, app, 'cjs'),
    })
    t.is(results.length, 4)
    for (const { name, ok, output } of results) t.true(ok, `${name}: ${output}`)

    const script = `require('${alias}/next').withHearsay()().then((config) => console.log(JSON.stringify(config)))`
    const config = JSON.parse((await exec(process.execPath, ['--eval', script], { cwd: app })).stdout)
    t.is(config.cacheHandler, join(app, 'node_modules', alias, 'dist/integrations/next.cjs'))
    t.deepEqual(config.serverExternalPackages, [...new Set([SCOPED, alias])])

    const bundled = await bundle(cjs, app, 'cjs')
    // A bundle finds any other alias only by listing directories.
    const mockedBundle = alias === 'cluster-library' ? {} : { 'mocked-bundle.cjs': MOCK_FS + bundled }
    const mocked = await runExamples(app, undefined, { 'mocked.cjs': MOCK_FS + cjs, ...mockedBundle })
    respellCommand(join(app, 'node_modules', alias))
    const respelled = await runExamples(app, undefined, {
      'respelled.cjs': cjs,
      'respelled-bundle.cjs': bundled,
    })
    for (const { name, ok, output } of [...mocked, ...respelled]) t.true(ok, `${name}: ${output}`)
  })
}

const START = `import { Cluster } from 'hearsay'
  Cluster.start().then((cluster) => cluster.stop().then(() => console.log('started')), (error) => console.log(error.code, error.message))`

/** Makes a directory with `hearsay.node` and the bundles `app.mjs` and `app.cjs`, but without the package. */
async function shipBundles(t: ExecutionContext): Promise<string> {
  const cwd = directory(t)
  const binary = readdirSync(join(root, 'native')).find((file) => file.endsWith('.node')) ?? ''
  copyFileSync(join(root, 'native', binary), join(cwd, 'hearsay.node'))
  writeFileSync(join(cwd, 'app.mjs'), await bundle(START, root, 'esm'))
  writeFileSync(join(cwd, 'app.cjs'), await bundle(START, root, 'cjs'))
  return cwd
}

const outputOf = async (cwd: string, args: string[], env: NodeJS.ProcessEnv): Promise<string> =>
  (await exec(process.execPath, args, { cwd, env: { ...process.env, ...env } })).stdout

test.serial('a bundle without the package loads the binary in HEARSAY_ADDON_PATH', async (t) => {
  const cwd = await shipBundles(t)
  const run = (file: string, path: string) => outputOf(cwd, [file], { HEARSAY_ADDON_PATH: path })
  t.is(await run('app.mjs', join(cwd, 'hearsay.node')), 'started\n')
  t.is(await run('app.cjs', 'hearsay.node'), 'started\n')
  t.regex(await run('app.mjs', 'missing.node'), /^ERR_HEARSAY_ADDON .*HEARSAY_ADDON_PATH.*missing\.node/)
  const shared = { NAPI_RS_NATIVE_LIBRARY_PATH: join(cwd, 'hearsay.node') }
  t.regex(await outputOf(cwd, ['app.cjs'], shared), /^ERR_HEARSAY_ADDON .*set HEARSAY_ADDON_PATH/)
})

test.serial('the variable that a bundle advises leaves other addons of napi-rs alone', async (t) => {
  const cwd = await shipBundles(t)
  const [, advised = ''] = /or set (\w+) to its binary/.exec(await outputOf(cwd, ['app.cjs'], {})) ?? []
  const other = JSON.stringify(createRequire(import.meta.url).resolve('@napi-rs/tar'))
  const script = `console.log(typeof require(${other}).Archive); require('./app.cjs')`
  t.is(
    await outputOf(cwd, ['--eval', script], { [advised]: join(cwd, 'hearsay.node') }),
    'function\nstarted\n',
  )
})

test.serial('HEARSAY_ADDON_PATH wins over the package and over a variable for another addon', async (t) => {
  const cwd = await shipBundles(t)
  mkdirSync(join(cwd, 'node_modules'))
  symlinkSync(root, join(cwd, 'node_modules/hearsay'), 'junction')
  writeFileSync(join(cwd, 'installed.mjs'), START)
  writeFileSync(join(cwd, 'other.cjs'), '')
  const shared = { NAPI_RS_NATIVE_LIBRARY_PATH: join(cwd, 'other.cjs') }
  const run = (env: NodeJS.ProcessEnv) => outputOf(cwd, ['installed.mjs'], env)
  t.regex(await run(shared), /^ERR_HEARSAY_ADDON .*not hearsay's; set HEARSAY_ADDON_PATH/)
  t.is(await run({ ...shared, HEARSAY_ADDON_PATH: 'hearsay.node\n' }), 'started\n')
  t.regex(await run({ HEARSAY_ADDON_PATH: 'missing.node' }), /^ERR_HEARSAY_ADDON .*missing\.node/)
})
