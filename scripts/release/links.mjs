// @ts-check
// Pages link to sources by relative paths, but the package has no sources. In the package, such links become URLs.
//
// `npm run pack` and a release rewrite a copy of the pages. npm itself packs the clone's own files, so its scripts call this file:
//
//   node scripts/release/links.mjs prepack    writes the URLs into the clone's pages, and disables the script `prepare`
//   node scripts/release/links.mjs postpack   undoes both, also after an interrupted `npm pack`
//   node scripts/release/links.mjs prepare    writes the URLs if this is the temporary clone of an install from Git
import { accessSync, constants, readFileSync, writeFileSync } from 'node:fs'
import { join, posix, resolve } from 'node:path'
import { filesIn, manifest, REPOSITORY, replaceLinks, urlOf } from '../../docs/.vitepress/pages.mjs'
import { ROOT } from '../build/tools.mjs'
import { setPrepareScript } from './prepare-script.mjs'

/** @type {string[]} */
const FILES = manifest.files
const SOURCE_URL = new RegExp(`^${REPOSITORY}/(?:blob|tree)/main/`)

/** The package's Markdown files, relative to its root. */
export const shippedPages = () =>
  [...FILES, ...filesIn('docs'), ...filesIn('examples')].filter((file) => file.endsWith('.md'))

/** @type {(file: string) => boolean} */
const isShipped = (file) =>
  FILES.includes(file) || /^(docs(?!\/\.vitepress)|examples)(\/|$)|^LICENSE|^package\.json$/.test(file)

/**
 * Turns a link of `page` into a URL if the package lacks its target.
 *
 * @type {(page: string, link: string) => string}
 */
export function forPackage(page, link) {
  if (/^([a-z]+:|#)/.test(link)) return link
  const [path = ''] = link.split('#')
  const file = posix.join(posix.dirname(page), path)
  return isShipped(file) ? link : urlOf(file) + link.slice(path.length)
}

/**
 * Reverses {@link forPackage}.
 *
 * @type {(page: string, link: string) => string}
 */
export function forRepository(page, link) {
  if (!SOURCE_URL.test(link)) return link
  const target = link.replace(SOURCE_URL, '')
  const [path = ''] = target.split('#')
  // `relative` drops a trailing slash.
  return posix.relative(posix.dirname(page), path) + target.slice(path.replace(/\/$/, '').length)
}

/**
 * Converts the links of the shipped pages below `root`. It writes only pages that change.
 *
 * @type {(root: string, convert: (page: string, link: string) => string) => void}
 */
export function convertLinks(root, convert) {
  for (const page of shippedPages()) {
    const text = readFileSync(join(root, page), 'utf8')
    const converted = replaceLinks(text, (link) => convert(page, link))
    if (converted !== text) writeFileSync(join(root, page), converted)
  }
}

/** Throws if npm cannot write its tarball. npm would fail later, and then skip `postpack`. */
function checkDestination() {
  const { INIT_CWD = '.', npm_config_pack_destination = '.', npm_config_dry_run } = process.env
  if (npm_config_dry_run !== 'true')
    accessSync(resolve(INIT_CWD, npm_config_pack_destination), constants.W_OK)
}

/** npm also runs `prepare` in a clone that is installed by its path, but only a Git clone is in its cache. */
const isTemporaryClone = () => /[\\/]_cacache[\\/]tmp[\\/]/.test(ROOT)

/** npm also runs `prepack` before `npm run pack`, which must leave the clone's pages alone. */
const precedesOwnPack = () => process.argv[2] === 'prepack' && /^run/.test(process.env.npm_command ?? '')

if (import.meta.main && !precedesOwnPack()) {
  const [, , script] = process.argv
  if (script === 'prepack') checkDestination()
  if (script === 'postpack') convertLinks(ROOT, forRepository)
  else if (script === 'prepack' || isTemporaryClone()) convertLinks(ROOT, forPackage)
  if (script !== 'prepare') setPrepareScript(ROOT, script === 'postpack')
}
