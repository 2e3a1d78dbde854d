// @ts-check
// Bundles the demo's member from the sources. That needs only esbuild and the bundled libraries, so
// the demo does not install the packages of the tests.
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { BUNDLED, bundledPackages } from '../build/bundled.mjs'
import { NPM_CI } from '../build/setup.mjs'
import { must, ROOT } from '../build/tools.mjs'

/** The bundle. It is one level below the root, like `dist`, because the library finds its addon from there. */
export const MEMBER = join(ROOT, '.cache', 'demo-member.mjs')

/** @type {import('esbuild').BuildOptions} */
const FOR_NODE = {
  bundle: true,
  format: 'esm',
  platform: 'node',
  target: 'node26',
  // Bundled CommonJS libraries require the modules of Node.js.
  banner: { js: "const require = process.getBuiltinModule('module').createRequire(import.meta.url)" },
  logLevel: 'error',
}

/**
 * Installs only esbuild and the bundled libraries, with the versions and checksums of the lock file, unless they are installed.
 * Returns esbuild's `build`, and its options for a bundle that Node.js runs.
 *
 * @returns {Promise<{ build: typeof import('esbuild').build, forNode: import('esbuild').BuildOptions }>}
 */
export async function loadEsbuild() {
  const { packages } = JSON.parse(readFileSync(join(ROOT, 'package-lock.json'), 'utf8'))
  const bundled = [...bundledPackages().keys()].map((name) => `node_modules/${name}`)
  const locked = Object.entries(packages).filter(
    ([path]) => /^node_modules\/@?esbuild(\/|$)/.test(path) || bundled.includes(path),
  )
  const digest = createHash('sha256').update(JSON.stringify(locked)).digest('hex').slice(0, 8)
  const directory = join(ROOT, '.cache', `esbuild-${digest}`)
  if (!existsSync(join(directory, 'node_modules/.package-lock.json'))) {
    process.stderr.write('hearsay: installing esbuild\n')
    const versions = ['esbuild', ...BUNDLED].map((name) => [name, packages[`node_modules/${name}`].version])
    const manifest = { devDependencies: Object.fromEntries(versions) }
    const lock = { lockfileVersion: 3, packages: { '': manifest, ...Object.fromEntries(locked) } }
    mkdirSync(directory, { recursive: true })
    writeFileSync(join(directory, 'package.json'), JSON.stringify(manifest))
    writeFileSync(join(directory, 'package-lock.json'), JSON.stringify(lock))
    await must([...NPM_CI, '--include=dev', '--prefix', directory], { cwd: directory })
  }
  const { build } = createRequire(join(directory, 'package.json'))('esbuild')
  return { build, forNode: { ...FOR_NODE, nodePaths: [join(directory, 'node_modules')] } }
}

/** @type {import('esbuild').Plugin} */
const sourcesForDist = {
  name: 'sources for dist',
  setup({ onResolve }) {
    onResolve({ filter: /\/dist\/\w+\.js$/ }, ({ path }) => ({
      path: join(ROOT, path.replace(/^.*\/dist\/(\w+)\.js$/, 'ts/$1.ts')),
    }))
  },
}

/**
 * Writes {@link MEMBER}. Rejects if esbuild cannot be installed, or a source has a syntax error.
 *
 * @returns {Promise<void>}
 */
export async function buildMember() {
  const { build, forNode } = await loadEsbuild()
  await build({
    ...forNode,
    entryPoints: [join(ROOT, '__test__/support/member-main.mjs')],
    outfile: MEMBER,
    plugins: [sourcesForDist],
  })
}
