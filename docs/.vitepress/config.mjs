// The configuration of VitePress. `build.mjs` prepares the pages that it reads.
import { defineConfig } from 'vitepress'
import { BASE, CONTENTS, contents, manifest, PAGES, placeOf, REPOSITORY, SITE } from './pages.mjs'

/** A table cell with more characters counts as prose. */
const PROSE_LENGTH = 60

/** GitHub's anchor for a heading, so that a link works in both places. */
const slugify = (heading) =>
  heading
    .toLowerCase()
    .replace(/[^\p{L}\p{N}\s_-]/gu, '')
    .trim()
    .replace(/\s/g, '-')

/**
 * Marks cells of prose, which need a minimum width, and their tables, which the theme shows as lists on phones. On wider screens, it
 * shows a table with many columns of prose as cards.
 */
function markWideTables({ tokens }) {
  for (const [start, table] of tokens.entries()) {
    if (table.type !== 'table_open') continue
    const body = tokens.slice(
      start,
      start + tokens.slice(start).findIndex(({ type }) => type === 'table_close'),
    )
    const texts = (type) => body.filter((_, i) => body[i - 1]?.type === type).map(({ content }) => content)
    const [labels, cells] = [texts('th_open'), texts('td_open')]
    for (const [i, token] of body.entries())
      if (token.type === 'td_open' && body[i + 1].content.length > PROSE_LENGTH)
        token.attrSet('class', 'prose')
    if (!cells.some(({ length }) => length > PROSE_LENGTH)) continue
    const isWide = labels.length >= 4 && cells.join('').length >= 40 * cells.length
    table.meta = { classes: isWide ? 'has-prose cards' : 'has-prose' }
    for (const [i, cell] of body.filter(({ type }) => type === 'td_open').entries())
      cell.attrSet('data-label', labels[i % labels.length])
  }
}

/** Highlights each listing once. VitePress renders a page again for each search index, and the reference repeats many signatures. */
function cacheHighlighting({ options }) {
  const { highlight } = options
  const cache = new Map()
  options.highlight = (...listing) => {
    const key = JSON.stringify(listing)
    if (!cache.has(key)) cache.set(key, highlight(...listing))
    return cache.get(key)
  }
}

/** Renders the pages as GitHub does where VitePress would give their text another meaning. */
function configure(md) {
  md.core.ruler.push('wide_tables', markWideTables)
  const { table_open: table, text, code_inline: code } = md.renderer.rules
  md.renderer.rules.table_open = (tokens, i, ...rest) =>
    tokens[i].meta?.classes ? `<table class="${tokens[i].meta.classes}">\n` : table(tokens, i, ...rest)
  // Vue evaluates text between double braces.
  for (const [name, rule] of Object.entries({ text, code_inline: code }))
    md.renderer.rules[name] = (...args) => rule(...args).replaceAll('{{', '{&#123;')
}

export default defineConfig({
  title: manifest.name,
  description: manifest.description,
  base: BASE,
  srcDir: '.vitepress/cache/pages',
  cacheDir: '.vitepress/cache/vite',
  sitemap: { hostname: SITE },
  metaChunk: true,
  head: [['link', { rel: 'icon', href: 'data:,' }]],
  markdown: {
    anchor: { slugify },
    attrs: { disable: true },
    preConfig: cacheHighlighting,
    config: configure,
  },
  // The search index is one large chunk, which loads on demand.
  vite: { build: { assetsInlineLimit: 0, chunkSizeWarningLimit: 2_000 } },
  transformPageData(page) {
    const file = PAGES.find((one) => placeOf(one) === page.relativePath)
    if (file === undefined) Object.assign(page.frontmatter, { editLink: false, outline: [2, 3], next: false })
    else {
      page.filePath = file
      page.frontmatter.pageClass = 'manual'
    }
  },
  themeConfig: {
    nav: [
      { text: 'Manual', link: `/${placeOf(CONTENTS)}` },
      { text: 'API reference', link: '/reference/', activeMatch: '^/reference/(hearsay|$)' },
    ],
    sidebar: contents(),
    socialLinks: [{ icon: 'github', link: REPOSITORY }],
    editLink: { pattern: `${REPOSITORY}/edit/main/:path` },
    search: {
      provider: 'local',
      options: {
        detailedView: true,
        // A guide is a better first result than a signature or a page for contributors. VitePress sends this function to the browser as text.
        miniSearch: {
          searchOptions: {
            boostDocument: (id, _term, { titles }) => {
              if (/\/(reference\/(hearsay|#|$)|guarantee-tests)/.test(id)) return 0.15
              if (/\/(protocol|contributors)\//.test(id)) return 0.4
              // Only a page's first section has no titles above it.
              return (titles.length === 0 ? 1.5 : 1) * (/\/(integrations\/|guarantees)/.test(id) ? 0.7 : 1)
            },
            // In a question, these words would outrank its subject.
            processTerm: (term) =>
              /^(an?|the|how|what|which|why|when|much|many|do|does|can|i|my|is|are|to|of|in|for|with)$/i.test(
                term,
              )
                ? null
                : term.toLowerCase(),
          },
        },
      },
    },
  },
})
