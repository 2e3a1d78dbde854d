import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'

const root = fileURLToPath(new URL('../..', import.meta.url))
const SKIPPED = new Set(['node_modules', 'target', 'dist', 'api', 'npm'])

function files(folder: string, wanted: RegExp): string[] {
  return readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = join(folder, entry.name)
    if (entry.isDirectory())
      return SKIPPED.has(entry.name) || entry.name.startsWith('.') ? [] : files(path, wanted)
    return wanted.test(entry.name) ? [path] : []
  })
}

const pages = files(root, /\.md$/)
const sources = ['crates', 'ts', 'scripts'].flatMap((folder) => files(join(root, folder), /\.(rs|ts|mjs)$/))

/** As GitHub makes an anchor of a heading. */
const anchor = (heading: string): string =>
  heading
    .toLowerCase()
    .replace(/[^\p{L}\p{N}\s_-]/gu, '')
    .trim()
    .replace(/\s/g, '-')

/** Links of a page that lead nowhere. */
function deadLinks(page: string): string[] {
  const links = [...readFileSync(page, 'utf8').matchAll(/\]\(([^)\s]+)\)/g)].map(([, link = '']) => link)
  return links.filter((link) => {
    if (/^[a-z]+:/.test(link)) return false
    const [path = '', heading] = link.split('#')
    const target = path === '' ? page : join(dirname(page), path)
    if (!existsSync(target)) return true
    if (heading === undefined || !target.endsWith('.md')) return false
    const headings = [...readFileSync(target, 'utf8').matchAll(/^#+ (.*)$/gm)]
    return !headings.some(([, text = '']) => anchor(text) === heading)
  })
}

test('every link between pages has a target', (t) => {
  t.true(pages.length > 10)
  t.deepEqual(
    pages.flatMap((page) => deadLinks(page).map((link) => `${relative(root, page)}: ${link}`)),
    [],
  )
})

test('every rule and page that a comment names exists', (t) => {
  const protocol = pages.filter((page) => page.startsWith(join(root, 'docs/protocol')))
  const rules = new Set(
    protocol.flatMap((page) =>
      [...readFileSync(page, 'utf8').matchAll(/^(?:(?:#+|\||-) )?\**([A-Z]\d+)\b/gm)].map(([, name]) => name),
    ),
  )
  t.true(rules.has('D6') && rules.has('S7'))
  const faults = sources.flatMap((source) => {
    const text = readFileSync(source, 'utf8')
    const comments = [...text.matchAll(/(?:\/\/[/!]?|^\s*\*) (.*)$/gm)].map(([, comment = '']) => comment)
    return comments.flatMap((comment) => {
      const named = [...comment.matchAll(/`([DJLMRST]\d+)`/g)].map(([, rule = '']) => rule)
      const files = [...comment.matchAll(/[\w./-]+\.md\b/g)].map(([file]) => file)
      const missing = [
        ...named.filter((rule) => !rules.has(rule)),
        ...files.filter((file) => ![root, dirname(source)].some((folder) => existsSync(join(folder, file)))),
        ...(/\bsections? \d/i.test(comment) && !/RFC|paper|et al/.test(comment) ? [comment] : []),
      ]
      return missing.map((name) => `${relative(root, source)}: ${name}`)
    })
  })
  t.deepEqual(faults, [])
})

test('the README answers what newcomers ask first', (t) => {
  const readme = readFileSync(join(root, 'README.md'), 'utf8')
  const part = (heading: string): string => readme.split(`\n## ${heading}\n`)[1]?.split('\n## ')[0] ?? ''
  for (const job of ['Socket.IO', 'Next.js', 'scheduled jobs', 'rate limits', 'presence', 'locks'])
    t.regex(part('Use cases'), new RegExp(`^\\| [^|]*${job}[^|]* \\| .*\\]\\(.* \\|$`, 'm'), job)
  const comparison = readFileSync(join(root, 'docs/coming-from.md'), 'utf8')
  for (const other of ['Redis', 'Postgres', 'NATS'])
    t.regex(comparison, new RegExp(`^\\| ${other} \\|[^|]+\\|[^|]+\\|$`, 'm'), other)
  t.regex(part('Limits'), /cannot run in serverless functions .*Heroku.*Cloud Run.*edge\s+runtimes/s)
  t.regex(readme, /Save this as `example\.mjs`/)
})

test('the manual says what people stumble over', (t) => {
  const said: [page: string, text: RegExp][] = [
    ['membership.md', /`await using .*needs Node\.js 24/],
    ['state.md', /two writes in the same millisecond, the member IDs break the tie/],
    ['atomic-updates.md', /function without `return` deletes the key/],
    ['pubsub.md', /`subscribe` has no patterns/],
    ['cli.md', /`npx` does not forward SIGTERM/],
    ['http.md', /\/\/ Express, Connect; Nest on Express/],
    ['http.md', /\/\/ Nest on Fastify/],
    ['checklist.md', /^## Where members run$/m],
  ]
  for (const [page, text] of said) t.regex(readFileSync(join(root, 'docs', page), 'utf8'), text)
  // `shutdown` serves requests until load balancers have noticed.
  for (const page of pages)
    for (const [, code = ''] of readFileSync(page, 'utf8').matchAll(/```[jt]s\n([\s\S]*?)```/g))
      if (/SIGTERM/.test(code) && /server|app\./.test(code)) t.regex(code, /cluster\.shutdown\(/, page)
})

const read = (file: string): string => readFileSync(join(root, file), 'utf8')
const manual = pages
  .map((page) => relative(root, page).replaceAll('\\', '/'))
  .filter((page) => /^(docs\/|README|SECURITY)/.test(page))

test('only the upgrade page mentions other releases, except where the protocol defines a bit', (t) => {
  const release =
    /\b(older|newer|earlier|later|previous|next|last|consecutive|different) (hearsay )?releases?\b|\breleases? without\b|\bpre-release|\bolder (member|voter|server|broker|agent|seed|handshake)|\bupgraded member|\bmixed cluster/i
  const mentions = (page: string): string[] =>
    read(page)
      .replace(/<details>.*?<\/details>/gs, '')
      .split(/\n(?=\n|[-|] |\d+\. )/)
      .filter((text) => !(page.startsWith('docs/protocol/') && /\bbits? (0x)?\d+/.test(text)))
      .flatMap((text) => release.exec(text.replace(/\s+/g, ' '))?.[0] ?? [])
      .map((phrase) => `${page}: ${phrase}`)
  t.not(mentions('docs/upgrading.md').length, 0)
  t.deepEqual(manual.filter((page) => page !== 'docs/upgrading.md').flatMap(mentions), [])
})

test('one page lists the environment variables that the package reads, and no others', (t) => {
  const code = [...files(join(root, 'ts'), /\.ts$/), join(root, 'native/hearsay.cjs')]
    .map((file) => readFileSync(file, 'utf8'))
    .join('\n')
  const used = new Set(code.match(/(?<=\benv\.)\w+|\bHEARSAY_[A-Z_]+/g))
  // The bundler replaces this name with a constant.
  used.delete('HEARSAY_VERSION')
  if (code.includes('debuglog(')) used.add('NODE_DEBUG')
  const [page = ''] = read('docs/environment.md').split('## Building and testing')
  const listed = new Set(page.match(/(?<=`)(HEARSAY_[A-Z_]+(?=`)|[A-Z]\w+(?=`(, `\w+`)* \|))/g))
  t.deepEqual([...listed].sort(), [...used].sort())
})

test('the guarantees start with a summary of their sections, and guides link to anchors', (t) => {
  const [summary = '', ...sections] = read('docs/guarantees.md').split(/^## /m)
  t.true(summary.split('\n').filter((line) => line.startsWith('- **[')).length <= 10)
  const guides = manual.filter((page) => !/README|guarantees|protocol\//.test(page)).map(read)
  const linked = new Set(guides.join('\n').match(/(?<=guarantees\.md#)[\w-]+/g))
  for (const section of sections) {
    const anchors = [...`## ${section}`.matchAll(/^#+ (.*)$/gm)].map(([, heading = '']) => anchor(heading))
    t.true(summary.includes(`](#${anchors[0]})`), `the summary omits ${anchors[0]}`)
    t.true(
      anchors.some((one) => linked.has(one)),
      `no guide links to ${anchors[0]}`,
    )
  }
  t.deepEqual(
    manual.filter((page) => /^#+ Guarantees$/m.test(read(page)) && !/guarantees\.md#/.test(read(page))),
    ['docs/guarantees.md'],
  )
})

test('every guarantee is stated once, and names tests that exist', (t) => {
  const page = readFileSync(join(root, 'docs/guarantees.md'), 'utf8')
  const entries = page
    .split(/^### /m)
    .slice(1)
    .map((entry) => ({
      title: entry.split('\n')[0],
      tests: entry.split('<summary>Tests</summary>')[1] ?? '',
    }))
  t.true(entries.length > 70)
  t.is(new Set(entries.map(({ title }) => title)).size, entries.length)
  const has = (file: string, title: string) =>
    readFileSync(join(root, file), 'utf8').replaceAll('\\', '').includes(title)
  const faults = entries.flatMap((entry) => {
    const tests = [...entry.tests.matchAll(/^- \[(.+?)\]\(\.\.\/([^)]+)\)$/gm)]
    if (tests.length === 0) return [`${entry.title}: no test`]
    return tests
      .filter(([, title = '', file = '']) => !has(file, title))
      .map(([, title]) => `${entry.title}: ${title}`)
  })
  t.deepEqual(faults, [])
})
