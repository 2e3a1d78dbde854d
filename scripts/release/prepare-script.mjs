// @ts-check
// An install from Git needs the script `prepare`. A tarball does not, and npm warns of it there as an install script.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

/**
 * Renames `prepare` in the package.json of `root` for the duration of `npm pack`, or restores it.
 *
 * @type {(root: string, isEnabled: boolean) => void}
 */
export function setPrepareScript(root, isEnabled) {
  const file = join(root, 'package.json')
  const text = readFileSync(file, 'utf8')
  const changed = text.replace(/"prepare(?::clone)?":/, isEnabled ? '"prepare":' : '"prepare:clone":')
  if (changed !== text) writeFileSync(file, changed)
}
