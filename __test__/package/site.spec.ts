import { execFile } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import ava from 'ava'
import { hasBrowser, launchBrowser } from '../support/browser.ts'

const generator = new URL('../../docs/.vitepress/', import.meta.url)
const root = fileURLToPath(new URL('../..', import.meta.url))
const dist = fileURLToPath(new URL('dist', generator))
const { PAGES, REPOSITORY, SITE, placeOf, read } = await import(`${generator}pages.mjs`)

// The workflow builds the site on Linux.
const test = process.platform === 'linux' ? ava : ava.skip

/** The built files by their paths. Only HTML and plain text have their content. */
const site = new Map<string, string>()
const htmlOf = (page: string): string => site.get(placeOf(page).replace(/md$/, 'html')) ?? ''

ava.before(async (t) => {
  if (process.platform !== 'linux') return
  t.timeout(1_200_000)
  // Not `npm run docs`, whose set-up may reinstall the packages that other tests are using.
  await promisify(execFile)(process.execPath, [fileURLToPath(new URL('build.mjs', generator))], {
    env: { ...process.env, NODE_EXTRA_CA_CERTS: process.env.HEARSAY_TEST_CA_CERTS },
  })
  for (const path of readdirSync(dist, { recursive: true, encoding: 'utf8' }))
    if (/\.\w+$/.test(path))
      site.set(path, /\.(html|md|txt)$/.test(path) ? readFileSync(join(dist, path), 'utf8') : '')
})

/** The links to the site or the repository whose file or anchor is missing. */
function brokenLinks(files: Map<string, string>): string[] {
  const isBroken = (url: URL): boolean => {
    const [address = '', anchor] = url.href.split('#').map(decodeURIComponent)
    const [, file] = address.split(new RegExp(`^${REPOSITORY}/(?:blob|tree|edit)/main/`))
    if (file !== undefined) return !existsSync(join(root, file))
    if (url.origin !== new URL(SITE).origin) return false
    const path = address.slice(SITE.length).replace(/(^|\/)$/, '$1index.html')
    const text = files.get(path) ?? site.get(path)
    if (!address.startsWith(SITE) || text === undefined) return true
    return Boolean(anchor) && path.endsWith('.html') && !text.includes(` id="${anchor}"`)
  }
  return [...files].flatMap(([path, text]) => {
    const pattern = path.endsWith('.html') ? /<\w[^<>]* (?:href|src)="([^"]*)"/g : /\]\(([^)\s]+)\)/g
    const links = new Set([...text.matchAll(pattern)].map(([, link = '']) => link))
    return [...links].filter((link) => isBroken(new URL(link, SITE + path))).map((link) => `${path}: ${link}`)
  })
}

test('every link, anchor and image of the built site has a target', (t) => {
  t.deepEqual(brokenLinks(site), [])
  const broken = [
    'gone.html',
    'guides/locks.html#gone',
    '#gone',
    '/guides/locks.html',
    `${REPOSITORY}/blob/main/gone.rs`,
  ]
  const page = [...broken, 'guides/locks.html#guarantees'].map((link) => `<a href="${link}">`).join('')
  t.deepEqual(
    brokenLinks(new Map([['new.html', page]])),
    broken.map((link) => `new.html: ${link}`),
  )
})

test('the sidebar and llms.txt list every page, and llms-full.txt contains it', (t) => {
  const [sidebar = ''] = /<aside class="VPSidebar".*?<\/aside>/s.exec(htmlOf('README.md')) ?? []
  t.true(PAGES.length > 50)
  for (const page of PAGES.filter((one: string) => one !== 'docs/README.md')) {
    const path = placeOf(page).replace(/md$/, 'html')
    t.true(sidebar.includes(`href="${new URL(SITE).pathname}${path}"`), `${page} is in no table of contents`)
    t.true(site.get('llms.txt')?.includes(`(${SITE}${placeOf(page)})`), page)
    t.true(
      site.get('llms-full.txt')?.includes(`${SITE}${placeOf(page)}\n\n${read(page).split('\n')[0]}`),
      page,
    )
  }
})

test('the API reference has every entry point', (t) => {
  const entries = Object.keys(JSON.parse(read('package.json')).exports).filter((name) => !/json$/.test(name))
  for (const entry of entries)
    t.true(site.get('reference/index.html')?.includes(`>hearsay${entry.slice(1)}</a>`), entry)
  t.regex(site.get('reference/hearsay/classes/Cluster.html') ?? '', / id="lock"/)
})

test('pages load nothing from other hosts', (t) => {
  const foreign = /<(script|link|img)\b[^>]* (src|href)="(https?:)?\/\//
  t.deepEqual(
    [...site].filter(([, text]) => foreign.test(text)).map(([path]) => path),
    [],
  )
})

const inBrowser = hasBrowser ? test : ava.skip

inBrowser('the guarantees and the reference tables fit the width of a phone', async (t) => {
  const browser = await launchBrowser()
  t.teardown(() => browser.close())
  const page = await browser.newPage({ viewport: { width: 375, height: 800 }, javaScriptEnabled: false })
  await page.route('**', (route) =>
    route.fulfill({ path: join(dist, route.request().url().slice(SITE.length)) }),
  )
  for (const [name, selector] of Object.entries({
    'concepts/guarantees': '.vp-doc ul',
    'reference/guarantees': '.vp-doc ul',
    'integrations/socket.io': '.vp-doc ul',
    'reference/options': 'table',
    'reference/errors': 'table',
    'reference/problems': 'table',
  })) {
    await page.goto(`${SITE}${name}.html`, { timeout: 0 })
    const overflows = await page
      .locator(`html, ${selector}`)
      .evaluateAll((elements) => elements.map((element) => element.scrollWidth > element.clientWidth))
    t.true(overflows.length > 1, name)
    t.false(overflows.includes(true), name)
  }
})

test('every Mermaid block is drawn, and one that does not parse fails the build', async (t) => {
  for (const page of PAGES)
    t.is(htmlOf(page).split('class="diagram"').length, read(page).split('```mermaid').length, page)
  const { drawDiagrams } = await import(`${generator}diagrams.mjs`)
  const block = (line: string) => `\`\`\`mermaid\nsequenceDiagram\n${line}\n\`\`\`\n`
  const { images } = await drawDiagrams('a.md', block('A->>B: hello'))
  t.deepEqual(
    [...images.values()].map((svg) => svg.includes('hello')),
    [true, true],
  )
  await t.throwsAsync(drawDiagrams('a.md', block('A->>>: hello')), { message: /^diagram 1 of a\.md: / })
})
