// @ts-check
// Copies the manual and the examples into a staged package, because types, remedies and the README name them.
import { cpSync } from 'node:fs'
import { basename, join } from 'node:path'
import { manifest } from '../../docs/.vitepress/pages.mjs'
import { ROOT } from '../build/tools.mjs'
import { convertLinks, forPackage } from './links.mjs'

/** Directories that `files` in package.json excludes, and that can be large. */
const UNSHIPPED = ['.vitepress', 'node_modules', '.next']

/**
 * Copies `docs`, `examples` and the pages in the root. Links to other files become URLs.
 *
 * @param {string} directory the root of the package
 * @returns {void}
 */
export function stageManual(directory) {
  /** @type {string[]} */
  const files = manifest.files
  const pages = files.filter((file) => file.endsWith('.md'))
  for (const path of [...pages, 'docs', 'examples']) {
    cpSync(join(ROOT, path), join(directory, path), {
      recursive: true,
      filter: (source) => !UNSHIPPED.includes(basename(source)),
    })
  }
  convertLinks(directory, forPackage)
}
