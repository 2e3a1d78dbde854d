// The version stands in several files. This changes it in all of them, as the tools that write these files would.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../build/tools.mjs'

/** The crates of this repository in a lock file. That of libFuzzer has a version of its own. */
const CRATES = /^(name = "hearsay-(?!libfuzzer")[\w-]+"\nversion = ")([^"]+)/gm

/** For each file the text before the version, and the version. */
const PLACES = {
  'package.json': /^( {2}"version": ")([^"]+)/gm,
  'package-lock.json': /("name": "hearsay",\s+"version": ")([^"]+)/g,
  'Cargo.toml': /(\[workspace\.package\][^[]*?^version = ")([^"]+)/gm,
  'Cargo.lock': CRATES,
  'crates/fuzz/libfuzzer/Cargo.lock': CRATES,
  'native/hearsay.cjs': /(bindingPackageVersion\)? !== '|version mismatch, expected )([^' ]+)/g,
}

const read = (root, file) => readFileSync(join(root, file), 'utf8')

/** Lists the files whose version is not that of package.json, and the lack of an entry in the changelog. */
export function versionFaults(root = ROOT) {
  const { version } = JSON.parse(read(root, 'package.json'))
  const wrong = []
  for (const [file, place] of Object.entries(PLACES)) {
    const found = new Set([...read(root, file).matchAll(place)].map(([, , text]) => text))
    if (found.size === 0) wrong.push(`${file} has no version`)
    found.delete(version)
    for (const other of found) wrong.push(`${file} says ${other}, package.json ${version}`)
  }
  if (headingOf(version, root) === undefined) wrong.push(`CHANGELOG.md has no entry for ${version}`)
  return wrong
}

/** The heading of a version in the changelog. */
export function headingOf(version, root = ROOT) {
  const headings = read(root, 'CHANGELOG.md').match(/^## .*$/gm) ?? []
  return headings.find((heading) => /^## ([^\s,]+)/.exec(heading)?.[1] === version)
}

/** Writes a new version into all files, and begins its entry in the changelog. Returns what is wrong. */
export function setVersion(version, root = ROOT) {
  if (!/^\d+\.\d+\.\d+(-[\w.]+)?$/.test(version))
    return [`${version} is not a version such as 0.2.0 or 0.2.0-beta.1`]
  for (const [file, place] of Object.entries(PLACES))
    writeFileSync(
      join(root, file),
      read(root, file).replace(place, (_, before) => before + version),
    )
  if (headingOf(version, root) === undefined) {
    const changelog = read(root, 'CHANGELOG.md')
    writeFileSync(join(root, 'CHANGELOG.md'), changelog.replace(/^## /m, `## ${version}, unreleased\n\n## `))
  }
  return versionFaults(root)
}
