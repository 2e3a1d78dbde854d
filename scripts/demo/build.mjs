// @ts-check
// Bundles the demo's member from the sources. That needs only esbuild, so the demo does not install the packages of the tests.
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { NPM_CI } from '../build/setup.mjs'
import { must, ROOT } from '../build/tools.mjs'

/** The bundle. It is one level below the root, like `dist`, because the library finds its addon from there. */
export const MEMBER = join(ROOT, '.cache', 'demo-member.mjs')

/**
 * Installs esbuild alone, with the version and checksums of the lock file, unless it is installed.
 *
 * @returns {Promise<typeof import('esbuild')>}
 */
export async function loadEsbuild() {
  const { packages } = JSON.parse(readFileSync(join(ROOT, 'package-lock.json'), 'utf8'))
  const { version } = packages['node_modules/esbuild']
  const directory = join(ROOT, '.cache', `esbuild-${version}`)
  if (!existsSync(join(directory, 'node_modules/.package-lock.json'))) {
    process.stderr.write('hearsay: installing esbuild\n')
    const manifest = { devDependencies: { esbuild: version } }
    const locked = Object.entries(packages).filter(([path]) => /^node_modules\/@?esbuild(\/|$)/.test(path))
    const lock = { lockfileVersion: 3, packages: { '': manifest, ...Object.fromEntries(locked) } }
    mkdirSync(directory, { recursive: true })
    writeFileSync(join(directory, 'package.json'), JSON.stringify(manifest))
    writeFileSync(join(directory, 'package-lock.json'), JSON.stringify(lock))
    await must([...NPM_CI, '--include=dev', '--prefix', directory], { cwd: directory })
  }
  return createRequire(join(directory, 'package.json'))('esbuild')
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
  const { build } = await loadEsbuild()
  await build({
    entryPoints: [join(ROOT, '__test__/support/member-main.mjs')],
    outfile: MEMBER,
    bundle: true,
    packages: 'external',
    format: 'esm',
    platform: 'node',
    target: 'node20.19',
    plugins: [sourcesForDist],
    logLevel: 'error',
  })
}
