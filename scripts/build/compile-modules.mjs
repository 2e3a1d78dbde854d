// Compiles the library and its tests or benchmarks to JavaScript, file by file. `import.meta` and stack traces still name
// the sources, so tests find their fixtures and the library finds its addon. Shared bundles would load faster, but would
// reorder the imports that virtual time depends on.
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { dirname, join, relative, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { build } from 'esbuild'
import { ROOT } from './tools.mjs'

/**
 * @param {string} directory
 * @returns {string[]} the paths of the modules below it
 */
function modulesIn(directory) {
  return readdirSync(directory, { withFileTypes: true }).flatMap((entry) => {
    const path = join(directory, entry.name)
    if (entry.isDirectory()) return entry.name === 'node_modules' ? [] : modulesIn(path)
    return /(?<!\.d)\.(ts|mjs)$/.test(path) ? [path] : []
  })
}

/**
 * `until.ts` and `until.mjs` must not share an output file, so only `.ts` is replaced.
 *
 * @type {(path: string) => string}
 */
const withoutExtension = (path) => path.replace(/\.[jt]s$/, '')

/**
 * Keeps every import, and points a relative one at the compiled file, or at the original if there is none.
 *
 * @param {string[]} modules
 * @returns {import('esbuild').Plugin}
 */
function relocate(modules) {
  const compiled = new Set(modules.map(withoutExtension))
  return {
    name: 'relocate',
    setup({ onLoad, onResolve }) {
      onResolve({ filter: /^\./ }, ({ path, resolveDir }) => {
        const target = resolve(resolveDir, path)
        const isCompiled = compiled.has(withoutExtension(target))
        return {
          external: true,
          path: isCompiled ? `${withoutExtension(path)}.js` : pathToFileURL(target).href,
        }
      })
      onLoad({ filter: /./ }, ({ path }) => {
        const text = readFileSync(path, 'utf8')
        if (!text.includes('import.meta')) return undefined
        const meta = JSON.stringify({ url: pathToFileURL(path), filename: path, dirname: dirname(path) })
        // No line is added, so that line numbers stay correct.
        const contents = `Object.assign(import.meta, ${meta});${text.replace(/^#!.*/, '')}`
        return { contents, loader: 'default' }
      })
    },
  }
}

/**
 * Replaces the contents of `target` by the compiled `directories`. Rejects if a source has a syntax error.
 *
 * @param {string[]} directories relative to the repository
 * @param {string} target relative to the repository
 * @returns {Promise<void>}
 */
export async function compileModules(directories, target) {
  const modules = directories.flatMap((name) => modulesIn(join(ROOT, name)))
  const outdir = join(ROOT, target)
  rmSync(outdir, { recursive: true, force: true })
  await build({
    entryPoints: modules.map((path) => ({ in: path, out: withoutExtension(relative(ROOT, path)) })),
    outdir,
    // Plugins see imports only in this mode. All imports are external, so nothing is bundled.
    bundle: true,
    packages: 'external',
    treeShaking: false,
    format: 'esm',
    platform: 'node',
    target: 'node26',
    sourcemap: true,
    sourcesContent: false,
    plugins: [relocate(modules)],
    logLevel: 'error',
  })
}
