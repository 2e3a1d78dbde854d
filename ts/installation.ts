// Finds the installed package. It can have any name, because it may be published in a scope or installed by an
// alias. The package is recognised by module resolution, which still works when a test mocks `fs`.
import { readdirSync, realpathSync } from 'node:fs'
// Import the whole module, because webpack replaces a `createRequire` that is imported by name.
import Module from 'node:module'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { SCOPED_NAME } from './addon/platform.ts'
import { attempt } from './common/errors.ts'
import { version } from './common/version.ts'

/** Whether `root` is a copy of hearsay. Its manifest cannot show that, because package managers rewrite it. */
const isInstallation = (root: string): boolean =>
  attempt(() => Module.createRequire(join(root, 'package.json')).resolve('./native/hearsay.cjs')) !==
  undefined

/** The name and version of the package in `root`; both are missing if its manifest is unreadable. */
export function manifestOf(root: string): { readonly name?: string; readonly version?: string } {
  const file = join(root, 'package.json')
  return attempt(() => Module.createRequire(file)(file)) ?? {}
}

/** The directory of the package that this file runs from; undefined if a bundler has copied the code elsewhere. */
function ownInstallation(): string | undefined {
  const root = attempt(() => dirname(dirname(fileURLToPath(import.meta.url))))
  return root !== undefined && isInstallation(root) ? root : undefined
}

/**
 * The path of the running file. Bundlers replace `import.meta.url` with the source file's path, while
 * `__filename` is that of the bundle.
 */
export const runningFile = (): string => (typeof __filename === 'undefined' ? import.meta.url : __filename)

/** The files from which packages are resolved: the bundle, the main script, and the working directory. */
const origins = (): string[] =>
  [runningFile(), process.argv[1], attempt(() => join(process.cwd(), 'bundle.js'))].filter(
    (file) => file !== undefined,
  )

const namesIn = (directory: string): string[] => attempt(() => readdirSync(directory)) ?? []

/** The names of the packages in a `node_modules` directory. */
const packagesIn = (directory: string): string[] =>
  namesIn(directory).flatMap((name) =>
    name.startsWith('@') ? namesIn(join(directory, name)).map((inner) => `${name}/${inner}`) : name,
  )

/** Each copy of hearsay in a `node_modules` directory above the origins, with the name that imports it. */
function* searchModuleDirectories(): Generator<[importName: string, root: string]> {
  const directoriesOf = (file: string): string[] =>
    attempt(() => Module.createRequire(file).resolve.paths('hearsay')) ?? []
  for (const directory of new Set(origins().flatMap(directoriesOf))) {
    for (const name of packagesIn(directory)) {
      const root = join(directory, name)
      if (isInstallation(root)) yield [name, realpathSync(root)]
    }
  }
}

/** The copies of hearsay that bundled code can reach. Those that are imported by a published name come first. */
function* reachableInstallations(): Generator<string> {
  // This avoids the search in most projects, and works under Yarn PnP, which has no `node_modules`. There a
  // bundle therefore finds the package only under one of these names.
  for (const name of ['hearsay', SCOPED_NAME]) {
    for (const file of origins()) {
      const root = attempt(() => dirname(Module.createRequire(file).resolve(`${name}/package.json`)))
      if (root !== undefined && isInstallation(root)) yield root
    }
  }
  for (const [, root] of searchModuleDirectories()) yield root
}

/**
 * Finds the directory of this code's package, also from a bundle. A copy of another version is only a last
 * resort.
 */
export function findInstallation(): string | undefined {
  let fallback = ownInstallation()
  if (fallback !== undefined) return fallback
  for (const root of reachableInstallations()) {
    if (manifestOf(root).version === version()) return root
    fallback ??= root
  }
  return fallback
}

/** The names by which the application can import this package: its own name and any aliases. */
export function importNames(): string[] {
  const own = findInstallation()
  if (own === undefined) return ['hearsay']
  const copies = [...searchModuleDirectories()].filter(([, root]) => root === own)
  return [...new Set([manifestOf(own).name ?? 'hearsay', ...copies.map(([name]) => name)])]
}
