// @ts-check
// The npm packages whose code is copied into `dist`, so that the library has no runtime dependencies.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './tools.mjs'

/** The packages that the sources import. */
export const BUNDLED = ['cross-spawn', 'fastest-levenshtein']

/** @typedef {{ version: string, license: string, integrity: string, dependencies?: Record<string, string> }} Locked */

/**
 * Returns the lock file's entries of {@link BUNDLED} and of all that they need, by name.
 *
 * @returns {Map<string, Locked>}
 */
export function bundledPackages() {
  const { packages } = JSON.parse(readFileSync(join(ROOT, 'package-lock.json'), 'utf8'))
  const found = new Map(BUNDLED.map((name) => [name, packages[`node_modules/${name}`]]))
  for (const [user, { dependencies = {} }] of found) {
    for (const name of Object.keys(dependencies)) {
      if (`node_modules/${user}/node_modules/${name}` in packages)
        throw new Error(`${user} needs its own version of ${name}, which the licence notices would miss`)
      found.set(name, packages[`node_modules/${name}`])
    }
  }
  return found
}
