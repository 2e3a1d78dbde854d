// The pages of the manual, their places on the site, and the links between them.
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs'
import { join, posix } from 'node:path'
import { ROOT } from '../../scripts/build/tools.mjs'

/** @type {(file: string) => string} */
export const read = (file) => readFileSync(join(ROOT, file), 'utf8').replaceAll('\r\n', '\n')

export const manifest = JSON.parse(read('package.json'))
const [, owner, name] = /github\.com\/([^/]+)\/(.+)\.git$/.exec(manifest.repository.url)

export const REPOSITORY = `https://github.com/${owner}/${name}`
export const BASE = `/${name}/`
export const SITE = `https://${owner}.github.io${BASE}`
export const CONTENTS = 'docs/README.md'

/**
 * The files in a directory of the repository and below it, without hidden directories and installed packages.
 *
 * @type {(directory: string) => string[]}
 */
export const filesIn = (directory) =>
  readdirSync(join(ROOT, directory), { withFileTypes: true }).flatMap((entry) => {
    const path = `${directory}/${entry.name}`
    if (entry.name.startsWith('.') || entry.name === 'node_modules') return []
    return entry.isDirectory() ? filesIn(path) : [path]
  })

/** The Markdown files of the manual, relative to the repository. */
export const PAGES = ['README.md', ...filesIn('docs').filter((file) => file.endsWith('.md'))]

/**
 * The path of a page or image on the site; undefined for other files of the repository.
 *
 * @param {string} file
 */
export function placeOf(file) {
  if (file === 'README.md') return 'index.md'
  if (file === CONTENTS) return 'contents.md'
  if (!/^docs\/(images\/.+|[^.].*\.md)$/.test(file)) return undefined
  return file.slice('docs/'.length).replace(/README\.md$/, 'index.md')
}

/** @type {(file: string) => boolean} */
const isDirectory = (file) => statSync(join(ROOT, file), { throwIfNoEntry: false })?.isDirectory() ?? false

/**
 * The URL of a file or directory of the repository.
 *
 * @type {(file: string) => string}
 */
export const urlOf = (file) => `${REPOSITORY}/${isDirectory(file) ? 'tree' : 'blob'}/main/${file}`

/**
 * Where a link of a page leads: to a path on the site, which begins with a slash, or to a URL.
 *
 * @param {string} page
 * @param {string} link
 */
export function resolve(page, link) {
  if (link.startsWith(SITE)) return link.slice(SITE.length - 1).replace(/\/$/, '/index.md')
  if (/^[a-z]+:/.test(link)) return link
  const [, path, anchor] = /^([^#]*)(.*)$/.exec(link)
  const file = path === '' ? page : posix.join(posix.dirname(page), path)
  if (!existsSync(join(ROOT, file))) throw new Error(`${page} links to ${link}, which does not exist`)
  const index = posix.join(file, 'README.md')
  const place = isDirectory(file) ? PAGES.includes(index) && placeOf(index) : placeOf(file)
  return (place ? `/${place}` : urlOf(file)) + anchor
}

/** Matches code, a comment, or the target of a link or image. */
const TOKEN = /^ *```.*?^ *```|(`+)[^\n]*?\1|<!--.*?-->|\]\(([^)\s]+)\)/gms

/**
 * Replaces the target of each link and image in Markdown. Code and comments stay as they are.
 *
 * @type {(markdown: string, replace: (link: string) => string) => string}
 */
export const replaceLinks = (markdown, replace) =>
  markdown.replace(TOKEN, (text, _ticks, link) => (link === undefined ? text : `](${replace(link)})`))

/**
 * As {@link replaceLinks}, but removes comments.
 *
 * @type {(markdown: string, replace: (link: string) => string) => string}
 */
export const mapLinks = (markdown, replace) =>
  replaceLinks(markdown, replace).replace(TOKEN, (text) => (text.startsWith('<!--') ? '' : text))

/** @typedef {{ text: string, link?: string, collapsed?: boolean, items?: Item[] }} Item */

/** @type {(page: string, markdown: string, pattern: RegExp) => Item[]} */
const linksIn = (page, markdown, pattern) =>
  [...markdown.matchAll(pattern)].map(([, text, link]) => ({
    text: text.replaceAll('`', ''),
    link: resolve(page, link),
  }))

/**
 * The sections and pages that the table of contents lists. The README of a subdirectory lists the pages beside it in a table.
 *
 * @returns {Item[]}
 */
export function contents() {
  const withSiblings = (item) => {
    const [, directory] = /^\/(.+)\/index\.md$/.exec(item.link) ?? []
    const page = `docs/${directory}/README.md`
    if (!PAGES.includes(page)) return [item]
    return [item, ...linksIn(page, read(page), /^\| \[([^\]]+)\]\(([\w.-]+\.md)\)/gm)]
  }
  const [, ...sections] = read(CONTENTS).split(/^## /m)
  return sections.map((section) => {
    const listed = linksIn(CONTENTS, section, /^- \[([^\]]+)\]\(([^)]+)\)/gm)
    const items = listed.flatMap(withSiblings)
    // A section with its own index is long, so it starts collapsed.
    return { text: section.split('\n')[0], collapsed: items.length > listed.length, items }
  })
}
