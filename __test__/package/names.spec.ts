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
  writeFileSync,
} from 'node:fs'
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

test.serial('a bundle without the package loads the binary in NAPI_RS_NATIVE_LIBRARY_PATH', async (t) => {
  const cwd = directory(t)
  const script = `import { Cluster } from 'hearsay'
    Cluster.start().then((cluster) => cluster.stop().then(() => console.log('started')), (error) => console.log(error.code, error.message))`
  const binary = readdirSync(join(root, 'native')).find((file) => file.endsWith('.node')) ?? ''
  copyFileSync(join(root, 'native', binary), join(cwd, 'hearsay.node'))
  writeFileSync(join(cwd, 'app.mjs'), await bundle(script, root, 'esm'))
  writeFileSync(join(cwd, 'app.cjs'), await bundle(script, root, 'cjs'))
  const run = async (file: string, path: string) =>
    (
      await exec(process.execPath, [file], {
        cwd,
        env: { ...process.env, NAPI_RS_NATIVE_LIBRARY_PATH: path },
      })
    ).stdout
  t.is(await run('app.mjs', join(cwd, 'hearsay.node')), 'started\n')
  t.is(await run('app.cjs', 'hearsay.node'), 'started\n')
  t.regex(
    await run('app.mjs', 'missing.node'),
    /^ERR_HEARSAY_ADDON .*NAPI_RS_NATIVE_LIBRARY_PATH.*missing\.node/,
  )
})
