// Tests the package that users get: packs the library and the packages with its binaries, installs them with `npm install hearsay` from a
// registry on 127.0.0.1 into an empty folder outside the repository, and runs the README's example there as ESM, as CommonJS and in a
// worker.
//
//   node __test__/package/packed.mjs [--into FOLDER] [--binaries FOLDER] [--node PATH]...
//
// Prints one JSON object; exit code 1 if an example failed. Needs `npm run build` first.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { must, ROOT, run, temporary, tools } from '../../scripts/build/tools.mjs'
import { pack, stage } from '../../scripts/release/stage.mjs'
import { serve } from './registry.mjs'

/** What the README's example prints. N is the fencing token. */
const SAYS = ['beta true', 'hello', 'token N']

/**
 * Packs the library and installs it in `folder/app`.
 *
 * @param {string} folder
 * @param {{ binaries?: string, name?: string, alias?: string }} [options] the library is published as `name`, and installed as `alias`
 */
export async function install(folder, { binaries, name = 'hearsay', alias = name } = {}) {
  const { root, platforms } = await stage(folder, binaries, name)
  const packages = await pack(
    [root, ...platforms.map((platform) => platform.folder)],
    join(folder, 'tarballs'),
  )
  const app = join(folder, 'app')
  const { url, strangers, close } = await serve(packages)
  try {
    const cache = join(folder, 'cache')
    const line = ['install', '--prefix', app, '--registry', url, '--cache', cache, '--no-audit', '--no-fund']
    await must([...tools.npm, ...line, alias === name ? name : `${alias}@npm:${name}`], { cwd: folder })
  } finally {
    await close()
  }
  const namesIn = (scope) =>
    readdirSync(join(app, 'node_modules', scope)).filter((name) => !name.startsWith('.'))
  const installed = namesIn('').flatMap((name) =>
    name.startsWith('@') ? namesIn(name).map((own) => `${name}/${own}`) : name,
  )
  const own = packages.filter(({ name }) => installed.includes(name))
  return {
    app,
    installed,
    strangers,
    real: platforms.filter(({ real }) => real).map(({ suffix }) => suffix),
    tarballs: own.map(({ name, file, unpackedSize, files }) => ({ name, file, unpackedSize, files })),
  }
}

/** The files that run the README's example as an ES module, as CommonJS and in a worker, by name. */
export function exampleFiles() {
  const readme = readFileSync(join(ROOT, 'README.md'), 'utf8')
  const example = /```ts\n([\s\S]*?)```/.exec(readme)?.[1] ?? ''
  const [from, ...body] = example.split('\n')
  const imported = /^import (\{.*\}) from '(.*)'$/.exec(from ?? '')
  if (imported === null) throw new Error("the README's example does not begin with its import")
  const commonjs = [
    `const ${imported[1]} = require('${imported[2]}')`,
    'async function main() {',
    ...body,
    '}',
    'main()',
  ]
  return {
    'example.mjs': example,
    'example.cjs': commonjs.join('\n'),
    'worker.mjs': `import { Worker } from 'node:worker_threads'\nnew Worker(new URL('example.mjs', import.meta.url))\n`,
  }
}

/**
 * Runs the examples in an installed folder with a Node.js.
 *
 * @param {string} app
 * @param {string[]} [node] its command line
 * @param {Record<string, string>} [examples]
 */
export async function runExamples(app, node = [process.execPath], examples = exampleFiles()) {
  const found = []
  const { output: version } = await run([...node, '--version'], { quiet: true, cwd: app })
  for (const [name, text] of Object.entries(examples)) {
    writeFileSync(join(app, name), text)
    const began = performance.now()
    const { code, output } = await run([...node, name], { quiet: true, cwd: app })
    const ok = code === 0 && output.trim().replace(/\d+$/, 'N') === SAYS.join('\n')
    const ms = Math.round(performance.now() - began)
    found.push({ node: version.trim(), name, ok, ms, ...(ok ? {} : { code, output }) })
  }
  return found
}

if (import.meta.main) {
  const text = { type: 'string' }
  const { values } = parseArgs({ options: { into: text, binaries: text, node: { ...text, multiple: true } } })
  const got = await install(values.into ?? temporary('packed'), { binaries: values.binaries })
  const examples = []
  for (const node of values.node ?? [process.execPath]) examples.push(...(await runExamples(got.app, [node])))
  console.log(JSON.stringify({ ...got, examples }))
  process.exitCode = examples.every(({ ok }) => ok) ? 0 : 1
}
