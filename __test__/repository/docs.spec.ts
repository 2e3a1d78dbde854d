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

const read = (file: string): string => readFileSync(join(root, file), 'utf8')

test('listings and examples handle signals as the shutdown guide does', (t) => {
  const recipe =
    /^const stopRequested = .*process\.on\(.*/m.exec(read('docs/production/shutdown.md'))?.[0] ?? 'no recipe'
  for (const file of [
    ...pages,
    ...files(join(root, 'examples'), /\.(ts|m?js)$/),
    join(root, 'ts/cluster.ts'),
  ]) {
    const text = readFileSync(file, 'utf8')
    for (const code of file.endsWith('.md') ? (text.match(/```[jt]s\b[\s\S]*?```/g) ?? []) : [text]) {
      if (!/(?<!kill\()'SIGTERM'/.test(code)) continue
      t.true(code.includes(recipe), file)
      t.regex(code, /cluster\.shutdown\(/, file)
    }
  }
})

test('one page lists the environment variables that the package reads, and no others', (t) => {
  const code = [...files(join(root, 'ts'), /\.ts$/), join(root, 'native/hearsay.cjs')]
    .map((file) => readFileSync(file, 'utf8'))
    .join('\n')
  const used = new Set(code.match(/(?<=\benv\.)\w+|\bHEARSAY_[A-Z_]+/g))
  // The bundler replaces this name with a constant.
  used.delete('HEARSAY_VERSION')
  if (code.includes('debuglog(')) used.add('NODE_DEBUG')
  const [page = ''] = read('docs/reference/environment.md').split('## Building and testing')
  const listed = new Set(page.match(/(?<=`)(HEARSAY_[A-Z_]+(?=`)|(npm_|[A-Z])\w+(?=`(, `\w+`)* \|))/g))
  t.deepEqual([...listed].sort(), [...used].sort())
})

test('every guarantee is stated once, and names tests that exist', (t) => {
  const entriesOf = (page: string) =>
    read(page)
      .split(/^### /m)
      .slice(1)
      .map((text) => ({ title: text.split('\n')[0], text }))
  const entries = entriesOf('docs/contributors/guarantee-tests.md')
  t.not(entries.length, 0)
  t.deepEqual(
    entries.map(({ title }) => title),
    entriesOf('docs/concepts/guarantees.md').map(({ title }) => title),
  )
  t.is(new Set(entries.map(({ title }) => title)).size, entries.length)
  const has = (file: string, title: string) =>
    readFileSync(join(root, file), 'utf8').replaceAll('\\', '').includes(title)
  const faults = entries.flatMap((entry) => {
    const tests = [...entry.text.matchAll(/^- \[(.+?)\]\(\.\.\/\.\.\/([^)]+)\)$/gm)]
    if (tests.length === 0) return [`${entry.title}: no test`]
    return tests
      .filter(([, title = '', file = '']) => !has(file, title))
      .map(([, title]) => `${entry.title}: ${title}`)
  })
  t.deepEqual(faults, [])
})
