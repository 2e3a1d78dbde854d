// The site as plain text for language models, in the format of https://llmstxt.org.
import { manifest, mapLinks, SITE } from './pages.mjs'

/** @type {(link: string) => string} */
const url = (link) => (link.startsWith('/') ? SITE + link.slice(1) : link)

/** @type {(item: import('./pages.mjs').Item) => import('./pages.mjs').Item[]} */
const flatten = (item) => [...(item.link ? [item] : []), ...(item.items ?? []).flatMap(flatten)]

/** The first sentence of a page's first paragraph, without links. */
function summary(markdown = '') {
  const [, first = ''] = markdown.split(/\n{2,}/)
  if (/^(#|\||```|- |!)/.test(first)) return ''
  const plain = first.replace(/\[([^\]]+)\]\([^)]+\)/g, '$1').replaceAll('**', '')
  return `: ${plain.replaceAll('\n', ' ').split(/(?<=\.) /)[0]}`
}

/**
 * `llms.txt` lists the pages, `llms-full.txt` has the whole manual, and each page has a Markdown copy. Returns the texts by their paths.
 *
 * @param {import('./pages.mjs').Item[]} sections
 * @param {Map<string, string>} pages
 * @returns {Map<string, string>}
 */
export function plainTexts(sections, pages) {
  const texts = new Map([...pages].map(([place, markdown]) => [place, mapLinks(markdown, url)]))
  const textOf = ({ link }) => texts.get(link.slice(1))
  const line = (item) => `- [${item.text}](${url(item.link)})${summary(textOf(item))}\n`
  const lists = sections.map((section) => `## ${section.text}\n\n${flatten(section).map(line).join('')}`)
  const head = `# ${manifest.name}\n\n> ${manifest.description}\n`
  const whole = `[llms-full.txt](${SITE}llms-full.txt) has the whole manual in one file.\n`
  const full = sections.flatMap(flatten).filter(textOf)
  texts.set('llms.txt', [head, whole, ...lists].join('\n'))
  texts.set('llms-full.txt', full.map((item) => `Source: ${url(item.link)}\n\n${textOf(item)}`).join('\n'))
  return texts
}
