// Writes the packages that a release publishes into a folder outside the repository: the library, with its optional dependencies, and one
// package for each platform. In place of a missing binary there is a line of text, with which every smoke test fails.
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { must, ROOT, tools } from '../build/tools.mjs'
import { packageOf } from './binaries/targets.mjs'
import { stageManual } from './manual.mjs'

const LICENCES = ['LICENSE-MIT', 'LICENSE-APACHE']
/** The licences of what is compiled into a binary. */
const COMPILED_IN = 'LICENSE-THIRD-PARTY'
const FILES = ['package.json', 'dist', ...LICENCES]
const LOADER = ['hearsay.cjs', 'hearsay.d.cts']

const read = (folder) => JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'))
const write = (folder, manifest) =>
  writeFileSync(join(folder, 'package.json'), `${JSON.stringify(manifest, null, 2)}\n`)

/** The package.json for users. It lacks what only a clone needs, such as scripts that npm would run at the installation. */
function published(manifest) {
  const { scripts, devDependencies, allowScripts, overrides, napi, release, ava, ...rest } = manifest
  return { ...rest, files: rest.files.filter((name) => !name.endsWith('.node')) }
}

/** The entry for Next.js requires its own package by name; `scripts/build/compile.mjs` says why. */
function renameSelfImport(root, name) {
  const file = join(root, 'dist/integrations/next.cjs')
  writeFileSync(file, readFileSync(file, 'utf8').replace("require('hearsay')", `require('${name}')`))
}

/**
 * Writes the packages below `folder`: the library in `folder/hearsay`, the platforms in `folder/hearsay/npm/*`.
 *
 * @param {string} folder
 * @param {string} binaries where the `.node` files are
 * @param {string} name the library's name in the registry
 * @returns {Promise<{ root: string, platforms: { suffix: string, folder: string, real: boolean }[] }>}
 */
export async function stage(folder, binaries = join(ROOT, 'native'), name = read(ROOT).release.name) {
  const root = join(folder, 'hearsay')
  mkdirSync(join(root, 'native'), { recursive: true })
  for (const file of FILES) cpSync(join(ROOT, file), join(root, file), { recursive: true })
  for (const file of LOADER) cpSync(join(ROOT, 'native', file), join(root, 'native', file))
  stageManual(root)
  await must([...tools.napi, 'create-npm-dirs'], { cwd: root })
  const manifest = read(root)
  const platforms = readdirSync(join(root, 'npm')).map((suffix) => {
    const into = join(root, 'npm', suffix)
    const file = `hearsay.${suffix}.node`
    const real = existsSync(join(binaries, file))
    if (real) cpSync(join(binaries, file), join(into, file))
    else writeFileSync(join(into, file), 'not built on this machine\n')
    const licences = [...LICENCES, COMPILED_IN]
    for (const licence of licences) cpSync(join(ROOT, licence), join(into, licence))
    const platform = read(into)
    write(into, { ...platform, files: [...platform.files, ...licences] })
    return { suffix, folder: into, real }
  })
  const optionalDependencies = Object.fromEntries(
    platforms.map(({ suffix }) => [packageOf(suffix), manifest.version]),
  )
  write(root, { ...published(manifest), name, optionalDependencies })
  renameSelfImport(root, name)
  return { root, platforms }
}

/** Writes the library into `folder` as one package that contains the binaries of `native`. */
export function stageWithBinary(folder) {
  for (const name of [...FILES, COMPILED_IN, 'native'])
    cpSync(join(ROOT, name), join(folder, name), { recursive: true })
  stageManual(folder)
  const manifest = read(folder)
  write(folder, { ...published(manifest), files: manifest.files })
}

/**
 * Packs folders into tarballs.
 *
 * @param {string[]} folders
 * @param {string} into
 * @returns {Promise<{ name: string, version: string, file: string, integrity: string, shasum: string, unpackedSize: number, files: string[], manifest: object }[]>}
 */
export async function pack(folders, into) {
  mkdirSync(into, { recursive: true })
  const line = [...tools.npm, 'pack', '--json', '--ignore-scripts', '--pack-destination', into, ...folders]
  const output = await must(line, { cwd: into })
  const found = JSON.parse(output.slice(output.search(/^[[{]/m)))
  return Object.values(found).map((made, index) => ({
    ...made,
    file: join(into, made.filename),
    files: made.files.map(({ path }) => path),
    manifest: read(folders[index]),
  }))
}
