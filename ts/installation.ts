// Finds the installed package. It can have any name, because it may be published in a scope or installed by an
// alias.
import { readdirSync, readFileSync, realpathSync } from 'node:fs'
// Import the whole module, because webpack replaces a `createRequire` that is imported by name.
import Module from 'node:module'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { attempt } from './common/errors.js'
import { version } from './common/version.js'

/** A copy of this package on disk. */
export interface Installation {
  /** The directory that contains its `package.json`. */
  readonly root: string
  /** The name in that file. */
  readonly name: string
  readonly version: string
}

/** Returns the package in `root` if it is hearsay, which is recognised by its command. */
function installationAt(root: string): Installation | undefined {
  // Use `readFileSync`, because a bundler would copy a required file into the bundle.
  const manifest = attempt(() => JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')))
  if (manifest?.bin?.hearsay !== './dist/cli.cjs') return undefined
  return { root, name: manifest.name, version: manifest.version }
}

/** The package that this file runs from; undefined if a bundler has copied the code elsewhere. */
export const ownInstallation = (): Installation | undefined =>
  attempt(() => installationAt(dirname(dirname(fileURLToPath(import.meta.url)))))

/**
 * The path of the running file. Bundlers replace `import.meta.url` with the source file's path, while
 * `__filename` is that of the bundle.
 */
export const runningFile = (): string => (typeof __filename === 'undefined' ? import.meta.url : __filename)

/** The files from which packages are resolved: the bundle, the main script, and the working directory. */
const origins = (): string[] =>
  [runningFile(), process.argv[1], join(process.cwd(), 'bundle.js')].filter((file) => file !== undefined)

const namesIn = (directory: string): string[] => attempt(() => readdirSync(directory)) ?? []

/** The names of the packages in a `node_modules` directory. */
const packagesIn = (directory: string): string[] =>
  namesIn(directory).flatMap((name) =>
    name.startsWith('@') ? namesIn(join(directory, name)).map((inner) => `${name}/${inner}`) : name,
  )

/** Each copy of hearsay in a `node_modules` directory above the origins, with the name that imports it. */
function* searchModuleDirectories(): Generator<[importName: string, installation: Installation]> {
  const directoriesOf = (file: string): string[] =>
    attempt(() => Module.createRequire(file).resolve.paths('hearsay')) ?? []
  for (const directory of new Set(origins().flatMap(directoriesOf))) {
    for (const name of packagesIn(directory)) {
      const found = installationAt(join(directory, name))
      if (found !== undefined) yield [name, { ...found, root: realpathSync(found.root) }]
    }
  }
}

/** The copies of hearsay that bundled code can reach. Those that are imported as `hearsay` come first. */
function* reachableInstallations(): Generator<Installation> {
  // This avoids the search in most projects, and works under Yarn PnP, which has no `node_modules`.
  for (const file of origins()) {
    const manifest = attempt(() => Module.createRequire(file).resolve('hearsay/package.json'))
    const found = manifest === undefined ? undefined : installationAt(dirname(manifest))
    if (found !== undefined) yield found
  }
  for (const [, found] of searchModuleDirectories()) yield found
}

/** Finds the package of this code, also from a bundle. A copy of another version is only a last resort. */
export function findInstallation(): Installation | undefined {
  let fallback = ownInstallation()
  if (fallback !== undefined) return fallback
  for (const found of reachableInstallations()) {
    if (found.version === version()) return found
    fallback ??= found
  }
  return fallback
}

/** The names by which the application can import this package: its own name and any aliases. */
export function importNames(): string[] {
  const own = findInstallation()
  if (own === undefined) return ['hearsay']
  const copies = [...searchModuleDirectories()].filter(([, { root }]) => root === own.root)
  return [...new Set([own.name, ...copies.map(([name]) => name)])]
}
