// Compiles `ts` into `dist`: the command line, and three files for each entry that package.json exports. A CommonJS file holds the code. An
// ES module re-exports it, so that a process has only one copy of the library, even if it imports it in one place and requires it in
// another. Another ES module (`*.bundle.js`) holds the code for bundlers, which cannot turn CommonJS that requires Node's own modules into
// an ES module.
import { appendFileSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join, posix } from 'node:path'
import { brotliCompressSync } from 'node:zlib'
import { build, transform } from 'esbuild'
import { generate } from './generate.mjs'
import { livePage, playgroundPage } from './pages.mjs'
import { ROOT, run, tools } from './tools.mjs'

const DIST = join(ROOT, 'dist')
const manifest = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))
/** The entries as paths below `ts` and `dist` without extensions, such as `index` or `integrations/mqemitter`. */
const entries = Object.values(manifest.exports)
  .map((entry) => entry.require)
  .filter((path) => path !== undefined)
  .map((path) => path.replace(/^\.\/dist\/|\.cjs$/g, ''))

/**
 * The clause `Name as default`, by which the ES module of an entry re-exports the default. It has to take it by its name, because an
 * ES module that imports a CommonJS file gets all its exports as the default.
 */
function defaultOf(name) {
  const [, own] = /^export default (\w+)/m.exec(readFileSync(join(DIST, `${name}.d.cts`), 'utf8')) ?? []
  return own && `${own} as default`
}

/**
 * Replaces each level of indentation, of `width` spaces, by a tab. That keeps the package small and readable.
 *
 * @type {(text: string, width: number) => string}
 */
const indentWithTabs = (text, width) =>
  text.replace(/^ +/gm, (spaces) => spaces.replaceAll(' '.repeat(width), '\t'))

/** Writes the type declarations for `require`. Those for `import` only re-export them, so that both have the same classes. */
function declarations() {
  for (const name of readdirSync(DIST, { recursive: true, encoding: 'utf8' })) {
    if (!name.endsWith('.d.ts')) continue
    const file = join(DIST, name)
    const text = readFileSync(file, 'utf8').replace(/((?:from|import\() ?'\.\.?\/[\w/.-]+)\.ts'/g, "$1.cjs'")
    writeFileSync(file, indentWithTabs(text, 4))
    renameSync(file, file.replace(/\.d\.ts$/, '.d.cts'))
  }
  // Other declarations are not needed: TypeScript reads only those of the entries and what they import.
  const named = new Set(entries.map((name) => join(DIST, `${name}.d.cts`)))
  for (const file of named) {
    for (const [, path] of readFileSync(file, 'utf8').matchAll(/(?:from|import\() ?'(\.[^']+)\.cjs'/g)) {
      const other = join(dirname(file), `${path}.d.cts`)
      if (other.startsWith(DIST)) named.add(other)
    }
  }
  for (const name of readdirSync(DIST, { recursive: true, encoding: 'utf8' })) {
    const file = join(DIST, name)
    if (name.endsWith('.d.cts') && !named.has(file)) rmSync(file)
  }
  for (const name of entries) {
    // From TypeScript 6 on, a project loads no `@types` package unless it or a declaration names one.
    const file = join(DIST, `${name}.d.cts`)
    writeFileSync(file, `/// <reference types="node" />\n${readFileSync(file, 'utf8')}`)
    const defaultExport = defaultOf(name)
      ? `export { ${defaultOf(name)} } from './${posix.basename(name)}.cjs'\n`
      : ''
    writeFileSync(
      join(DIST, `${name}.d.ts`),
      `export * from './${posix.basename(name)}.cjs'\n${defaultExport}`,
    )
  }
}

/**
 * The bundler would write a shared file for each set of modules that several files have in common, and each file costs time when the
 * library is loaded. This plugin puts everything that the parts loaded later share with the library into one file.
 *
 * @type {import('esbuild').Plugin}
 */
const together = {
  name: 'together',
  setup({ onLoad }) {
    const later =
      /[\\/]ts[\\/](operation[\\/](http[\\/]server|operator[\\/]serve)|(cache|presence|counters)[\\/](index|next[\\/]static)|(cli|integrations)[\\/][\w\\/-]+)\.ts$/
    onLoad({ filter: later }, ({ path }) => {
      // The entry for Next.js must also load in its edge runtime, which has none of Node's own modules.
      if (path.endsWith('next.ts')) return undefined
      const [, first, rest] = /^(#!.*\n)?([\s\S]*)$/.exec(readFileSync(path, 'utf8')) ?? []
      const cluster = JSON.stringify(join(ROOT, 'ts/cluster.ts'))
      return { contents: `${first ?? ''}import ${cluster};${rest}`, loader: 'ts' }
    })
  },
}

/**
 * The files for bundlers have no parts that are loaded later, because Rollup could then not write a single file. Only the entry for
 * Next.js keeps such a part, which the edge runtime must not load.
 *
 * @type {import('esbuild').Plugin}
 */
const whole = {
  name: 'whole',
  setup({ onLoad }) {
    onLoad({ filter: /[\\/]ts[\\/](cluster|operation[\\/]operator[\\/]attach)\.ts$/ }, ({ path }) => {
      const parts = []
      const text = readFileSync(path, 'utf8').replace(/(?<!typeof )import\(('[^']+')\)/g, (_, part) => {
        const name = `part${parts.length}`
        parts.push(`import * as ${name} from ${part};`)
        return `Promise.resolve(${name})`
      })
      return { contents: parts.join('') + text, loader: 'ts' }
    })
  },
}

/**
 * Puts the live page into the code, so that every bundle and traced deployment has it. It is compressed, because the package has
 * the code twice.
 *
 * @type {import('esbuild').Plugin}
 */
const inlinePage = {
  name: 'inline-page',
  setup({ onLoad }) {
    const packed = brotliCompressSync(livePage()).toString('base64')
    onLoad({ filter: /[\\/]ts[\\/]operation[\\/]http[\\/]page-source\.ts$/ }, () => ({
      contents: `import { brotliDecompressSync } from 'node:zlib'
        export const pageSource = () => brotliDecompressSync(Buffer.from('${packed}', 'base64')).toString()`,
    }))
  },
}

/** @param {import('esbuild').BuildOptions} options */
function bundle(options) {
  return build({
    absWorkingDir: ROOT,
    entryPoints: entries.map((name) => ({ in: `ts/${name}.ts`, out: name })),
    outdir: 'dist',
    bundle: true,
    // Users install the libraries that integrations are for.
    external: [manifest.name, ...Object.keys(manifest.peerDependenciesMeta)],
    // ES modules need no wrapper.
    mainFields: ['module', 'main'],
    splitting: true,
    // These names are for the parts that are loaded later.
    chunkNames: '[name]-[hash]',
    format: 'esm',
    platform: 'node',
    target: 'node26',
    metafile: true,
    plugins: [together, inlinePage],
    // `"sideEffects": false` in package.json is for the bundlers of users. Here it would undo the plugin.
    ignoreAnnotations: true,
    logLevel: 'warning',
    ...options,
    define: { HEARSAY_VERSION: JSON.stringify(manifest.version), ...options.define },
  })
}

generate()
rmSync(DIST, { recursive: true, force: true })
const { code } = await run([...tools.typecheck, '-p', 'tsconfig.json'])
process.exitCode = code
if (code === 0) {
  declarations()
  // These files are minified, because they are only read by the bundlers of users.
  await bundle({
    outExtension: { '.js': '.bundle.js' },
    minify: true,
    keepNames: true,
    plugins: [together, whole, inlinePage],
  })
  // The bundler can split only ES modules, so each file is turned into CommonJS afterwards.
  const { metafile, outputFiles } = await bundle({
    entryPoints: [
      ...entries.map((name) => ({ in: `ts/${name}.ts`, out: name })),
      { in: 'ts/cli/main.ts', out: 'cli' },
    ],
    outExtension: { '.js': '.cjs' },
    define: { 'import.meta.url': 'FILE_URL' },
    write: false,
  })
  for (const { path, text } of outputFiles ?? []) {
    const url = text.includes('FILE_URL')
      ? "const FILE_URL = require('node:url').pathToFileURL(__filename).href"
      : ''
    // ES modules are always strict, so the CommonJS files must be, too.
    const banner = `'use strict'\n${url}`
    // With its default settings, Jest does not support `import()`.
    const supported = { 'dynamic-import': false }
    // Stack traces point into these files, so the code stays readable. Comments are removed by the first pass, because the declarations
    // have them.
    const { code: bare } = await transform(text, { minifyWhitespace: true, target: 'node26' })
    const how = { format: 'cjs', platform: 'node', target: 'node26', banner, supported }
    const { code } = await transform(bare, how)
    // Without its formatting, code has an indented line only inside a template literal, which must not change.
    const indented = /^ /m.test(bare) ? code : indentWithTabs(code, 2)
    // Tools that compare declarations with code look for the exports at the beginning of a line.
    writeFileSync(path, indented.replace(';__export(', ';\n__export('))
  }
  writeFileSync(join(DIST, 'playground.html'), await playgroundPage(build))
  for (const name of entries) {
    // This code never runs. Tools that collect the files of a deployment read it, and find the binary through the loader.
    const root = posix.relative(posix.dirname(`dist/${name}`), '.')
    const files = ['package.json', 'native/hearsay.cjs'].map((file) => `require('${root}/${file}')`)
    // Next.js bundles its cache handler into a `proxy.js`, where Turbopack fails on a binary. That entry requires the package by its name
    // instead, which `serverExternalPackages` keeps out of the bundle.
    const traced = name === 'integrations/next' ? "require('hearsay')" : files.join(', ')
    appendFileSync(join(DIST, `${name}.cjs`), `0 && (${traced})\n`)
    // Nitro resolves the package as a bundler does, but only copies what that file refers to, and Node.js then loads the other one. Bundlers
    // do not follow a computed path, except Turbopack, which would reach the binary and fail.
    appendFileSync(
      join(DIST, `${name}.bundle.js`),
      `0 && import(/* @vite-ignore */ /* turbopackIgnore: true */ './' + '${posix.basename(name)}.js')\n`,
    )
    const names = metafile?.outputs[`dist/${name}.cjs`]?.exports ?? []
    const named = names.map((one) => (one === 'default' ? defaultOf(name) : one)).join(', ')
    writeFileSync(join(DIST, `${name}.js`), `export { ${named} } from './${posix.basename(name)}.cjs'\n`)
  }
}
