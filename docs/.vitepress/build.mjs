// Builds the site into `dist` beside this file. The pages are written for GitHub, so VitePress gets adapted copies.
import { cpSync, existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fingerprint, isFresh, markFresh, must, ROOT, tools } from '../../scripts/build/tools.mjs'
import { plainTexts } from './llms.mjs'
import { BASE, contents, mapLinks, PAGES, placeOf, read, resolve } from './pages.mjs'
import { reference } from './reference.mjs'

const HERE = import.meta.dirname
const STAGE = join(HERE, 'cache', 'pages')
export const DIST = join(HERE, 'dist')

/** The generator has its own lock file, so that only those who build the site install it. */
async function install() {
  const print = fingerprint(['docs/.vitepress/package-lock.json'], process.version)
  if (isFresh('site', print) && existsSync(join(HERE, 'node_modules'))) return
  process.stderr.write('hearsay: installing the site generator\n')
  await must([...tools.npm, 'ci', '--no-audit', '--no-fund', '--ignore-scripts'], { cwd: HERE })
  markFresh('site', print)
}

/** @type {(directory: string, files: Iterable<[path: string, text: string]>) => void} */
function write(directory, files) {
  for (const [path, text] of files) {
    mkdirSync(dirname(join(directory, path)), { recursive: true })
    writeFileSync(join(directory, path), text)
  }
}

/** Builds the site. The packages of the repository must be installed. Throws if a link has no target or a diagram does not parse. */
export async function buildSite() {
  await install()
  const { drawDiagrams } = await import('./diagrams.mjs')
  const manual = PAGES.map((page) => [placeOf(page), mapLinks(read(page), (link) => resolve(page, link))])
  const pages = new Map([...manual, ...(await reference())])
  rmSync(STAGE, { recursive: true, force: true })
  cpSync(join(ROOT, 'docs', 'images'), join(STAGE, 'images'), { recursive: true })
  for (const [place, text] of pages) {
    const { markdown, images } = await drawDiagrams(place, text)
    write(STAGE, [[place, markdown], ...images])
  }
  const { build } = await import('vitepress')
  await build(dirname(HERE))
  // The plain texts link to the images by their own names, which VitePress does not keep.
  cpSync(join(ROOT, 'docs', 'images'), join(DIST, 'images'), { recursive: true })
  write(DIST, plainTexts(contents(), pages))
}

/**
 * Serves the built site on loopback until the process exits.
 *
 * @returns {Promise<string>} its URL
 */
export async function serveSite() {
  const { preview } = await import('vite')
  const options = { root: HERE, base: BASE, appType: 'mpa', preview: { host: '127.0.0.1' } }
  return (await preview(options)).resolvedUrls.local[0]
}

if (import.meta.main) await buildSite()
