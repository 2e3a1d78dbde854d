import { existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { objectionTo } from './tuning.ts'

const root = fileURLToPath(new URL('../..', import.meta.url))
const { contents, PAGES, placeOf, REPOSITORY, SITE } = await import(
  new URL('../../docs/.vitepress/pages.mjs', import.meta.url).href
)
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

/** Whether a file exists, and has the heading with this anchor if it is a page. */
function hasTarget(file: string, heading?: string): boolean {
  if (!existsSync(file)) return false
  if (heading === undefined || !file.endsWith('.md')) return true
  const headings = [...readFileSync(file, 'utf8').matchAll(/^#+ (.*)$/gm)]
  return headings.some(([, text = '']) => anchor(text) === heading)
}

/** The links of a page. Listings have none, but can have calls such as `methods[name](input)`. */
function linksOf(page: string): string[] {
  const prose = readFileSync(page, 'utf8').replace(/^```[\s\S]*?^```$/gm, '')
  return [...prose.matchAll(/\]\(([^)\s]+)\)/g)].map(([, link = '']) => link)
}

/** Links of a page that lead nowhere. */
function deadLinks(page: string): string[] {
  return linksOf(page).filter((link) => {
    const [path = '', heading] = link.split('#')
    if (/^[a-z]+:/.test(link)) return false
    return !hasTarget(path === '' ? page : join(dirname(page), path), heading)
  })
}

/** The missing pages and anchors that a text names, by their path in the repository or their URL on the site. */
function deadReferences(text: string): string[] {
  const paths = text.matchAll(/\bdocs\/([\w./-]+)\.md\b(?:#([\w-]+))?/g)
  const urls = text.matchAll(new RegExp(`${SITE}(?!reference/hearsay)([\\w./-]+)\\.html(?:#([\\w-]+))?`, 'g'))
  return [...paths, ...urls]
    .filter(
      ([, page = '', heading]) =>
        !hasTarget(join(root, `docs/${page.replace(/index$/, 'README')}.md`), heading),
    )
    .map(([reference]) => reference)
}

test('every link between pages has a target', (t) => {
  t.true(pages.length > 10)
  t.deepEqual(
    pages.flatMap((page) => deadLinks(page).map((link) => `${relative(root, page)}: ${link}`)),
    [],
  )
})

test('no page links to the repository by URL, which would be dead in a clone or a fork', (t) => {
  const url = new RegExp(`github(usercontent)?\\.com${new URL(REPOSITORY).pathname}\\b`)
  t.deepEqual(
    pages.filter((page) => url.test(readFileSync(page, 'utf8'))).map((page) => relative(root, page)),
    [],
  )
})

test('`npm pack` restores each link that it turns into a URL', async (t) => {
  const { forPackage, forRepository, shippedPages } = await import(
    new URL('../../scripts/release/links.mjs', import.meta.url).href
  )
  t.is(forPackage('docs/a/b.md', '../../ts/'), `${REPOSITORY}/tree/main/ts/`)
  t.is(forRepository('docs/a/b.md', `${REPOSITORY}/tree/main/ts/`), '../../ts/')
  const changed = (shippedPages() as string[]).flatMap((page) =>
    linksOf(join(root, page))
      .filter((link) => forRepository(page, forPackage(page, link)) !== link)
      .map((link) => `${page}: write ${link} in its shortest form`),
  )
  t.deepEqual(changed, [])
})

test('every page and anchor in errors, health texts, alerts, the dashboard and examples exists', (t) => {
  const dead = ['docs/health.md', 'docs/production/health.md#gone', `${SITE}guides/locks.html#gone`]
  const live = ['docs/production/health.md#readiness', `${SITE}guides/locks.html#pitfalls`]
  t.deepEqual(deadReferences([...dead, ...live].join('. ')), dead)
  const others = ['docs/prometheus', 'docs/grafana', 'examples', 'benches'].flatMap((directory) =>
    files(join(root, directory), /\.([cm]?[jt]sx?|json|ya?ml|html)$|^Dockerfile$/),
  )
  const faults = [...sources, ...files(join(root, 'ts'), /\.(html|js)$/), ...others].flatMap((file) =>
    deadReferences(readFileSync(file, 'utf8')).map((reference) => `${relative(root, file)}: ${reference}`),
  )
  t.deepEqual(faults, [])
})

test('anchors that only a deployed release names still exist', (t) => {
  t.deepEqual(deadReferences('docs/production/quorum.md#recover-a-lost-quorum'), [])
})

test('every source path that a page names from the root exists', (t) => {
  const faults = pages.flatMap((page) =>
    (readFileSync(page, 'utf8').match(/(?<=`)(crates|ts|__test__|benches|scripts)\/[\w./-]+(?=`)/g) ?? [])
      .filter((path) => ![root, dirname(page)].some((directory) => existsSync(join(directory, path))))
      .map((path) => `${relative(root, page)}: ${path}`),
  )
  t.deepEqual(faults, [])
})

/** The sections of the sidebar that may list a directory's pages. Other directories have a section of their name. */
const SECTIONS: Record<string, string[]> = {
  production: ['start', 'deploy', 'operate'],
  protocol: ['internals'],
  contributors: ['internals'],
}

test('the sidebar lists each page once, in a section for its directory', (t) => {
  const sections: { text: string; items: { link: string }[] }[] = contents()
  const listed = sections.flatMap(({ text, items }) => items.map(({ link }) => ({ text, link })))
  const places = (PAGES as string[]).filter((page) => page !== 'docs/README.md').map(placeOf)
  // The generated API reference has no file in `docs/`.
  t.deepEqual(listed.map(({ link }) => link.slice(1)).sort(), [...places, 'reference/index.md'].sort())
  const misplaced = listed.filter(({ text, link }) => {
    const [, directory = 'start'] = /^\/(\w+)\//.exec(link) ?? []
    return !(SECTIONS[directory] ?? [directory]).includes(text.toLowerCase())
  })
  t.deepEqual(misplaced, [])
  t.is(new Set(sections.map(({ text }) => text)).size, sections.length)
})

const commentsOf = (source: string): string[] =>
  [...readFileSync(source, 'utf8').matchAll(/(?:\/\/[/!]?|^\s*\*) (.*)$/gm)].map(([, text = '']) => text)

/** The rules that a comment cites: in code font, or in parentheses as in "(N4, N5)". */
const citedRules = (comment: string): string[] =>
  (comment.match(/`[A-Z]\d+`|\([A-Z]\d+(?:(?:,| and| to) [A-Z]\d+)*\)/g) ?? []).flatMap(
    (citation) => citation.match(/[A-Z]\d+/g) ?? [],
  )

/** The rules that a heading of a protocol page defines, or a list item of a comment such as "- N1 Parts.". */
const rules = [
  ...files(join(root, 'docs/protocol'), /\.md$/).flatMap(
    (page) => readFileSync(page, 'utf8').match(/(?<=^#+ )[A-Z]\d+\b/gm) ?? [],
  ),
  ...sources.flatMap(commentsOf).flatMap((comment) => comment.match(/(?<=^- )[A-Z]\d+(?= [A-Z])/) ?? []),
]

test('every rule is defined once, and no number is missing', (t) => {
  t.true(rules.includes('D6') && rules.includes('N9'))
  const repeated = rules.filter((rule, index) => rules.indexOf(rule) !== index)
  const missing = rules
    .map((rule) => `${rule[0]}${Math.max(1, Number(rule.slice(1)) - 1)}`)
    .filter((previous) => !rules.includes(previous))
  t.deepEqual({ repeated, missing }, { repeated: [], missing: [] })
})

test('every rule and page that a comment names exists', (t) => {
  t.deepEqual(citedRules('As in `U13` (N4, N5), but not on S3'), ['U13', 'N4', 'N5'])
  const faults = sources.flatMap((source) => {
    return commentsOf(source).flatMap((comment) => {
      const files = [...comment.matchAll(/[\w./-]+\.md\b/g)].map(([file]) => file)
      const missing = [
        ...citedRules(comment).filter((rule) => !rules.includes(rule)),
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
  const destructured = /(?<=[{,] )\w+(?=[^{}]*\} = process\.env\b)/g
  const used = new Set(
    [/(?<=\benv\.)\w+|\bHEARSAY_[A-Z_]+/g, destructured].flatMap((pattern) => code.match(pattern) ?? []),
  )
  // The bundler replaces this name with a constant.
  used.delete('HEARSAY_VERSION')
  if (code.includes('debuglog(')) used.add('NODE_DEBUG')
  const page = read('docs/reference/environment.md')
  const listed = new Set(page.match(/(?<=`)HEARSAY_[A-Z_]+(?=`)|(?<=^\| (`\w+`, )*`)\w+/gm))
  t.deepEqual([...listed].sort(), [...used].sort())
})

/** The entries of GUARANTEES.md. `place` is the page of a guarantee that the guarantees page does not state. */
const entries = read('__test__/GUARANTEES.md')
  .split(/^### /m)
  .slice(1)
  .map((text) => {
    const [heading = ''] = text.split('\n')
    const [, title = heading, place] = /^\[(.+)\]\(\.\.\/(.+)\)$/.exec(heading) ?? []
    const links = [...text.matchAll(/^- \[(.+?)\]\(([^)]+)\)$/gm)]
    return { title, place, tests: links.map(([, title = '', file = '']) => ({ title, file })) }
  })

test('every guarantee is stated once, and names tests that exist', (t) => {
  t.not(entries.length, 0)
  t.is(new Set(entries.map(({ title }) => title)).size, entries.length)
  t.deepEqual(
    entries.filter(({ place }) => place === undefined).map(({ title }) => title),
    read('docs/reference/guarantees.md').match(/(?<=^### ).*/gm),
  )

  const placesIn = (page: string, headings: RegExp) => {
    const found = read(page).match(headings) ?? [`${page} states no guarantee`]
    return found.map((heading) => `${page}#${anchor(heading)}`)
  }
  const elsewhere = [
    ...readdirSync(join(root, 'docs/integrations')).flatMap((page) =>
      placesIn(`docs/integrations/${page}`, /(?<=^#+ )Guarantees.*/gm),
    ),
    ...placesIn('docs/production/security.md', /(?<=^## )HTTP.*|(?<=^## Guarantees\n[\s\S]*^### ).*/gm),
    ...placesIn('SECURITY.md', /(?<=^## )With.*|(?<=^### ).*/gm),
  ]
  t.deepEqual([...new Set(entries.flatMap(({ place }) => place ?? []))].sort(), elsewhere.sort())

  const has = (file: string, title: string) =>
    read(join('__test__', file)).replaceAll('\\', '').includes(title)
  const faults = entries.flatMap((entry) => {
    if (entry.tests.length === 0) return [`${entry.title}: no test`]
    return entry.tests
      .filter(({ title, file }) => !has(file, title))
      .map(({ title }) => `${entry.title}: ${title}`)
  })
  t.deepEqual(faults, [])
})

const objection = ({ file, title }: { file: string; title: string }) =>
  objectionTo(join(root, '__test__', file), title)

test('every guarantee has a test with default options', (t) => {
  const faults = entries
    .filter(({ tests }) => tests.every(objection))
    .flatMap(({ title, tests }) => tests.map((one) => `${title}: '${one.title}' ${objection(one)}`))
  t.deepEqual(faults, [])
})

test('tuned options are found in a test, its helpers, its setup and its child processes', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-tuning-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  mkdirSync(join(directory, '__test__'))
  const write = (name: string, code: string): string => {
    writeFileSync(join(directory, '__test__', name), code)
    return join(directory, '__test__', name)
  }
  write(
    'helper.ts',
    'export const plain = () => Cluster.start()\nexport const tuned = () => makeSteady(plain())',
  )
  write('child.ts', 'await Cluster.start({ failureDetector })')
  const imports = "import { plain, tuned } from './helper.ts'\n"
  const cases = [
    ["test('other', () => tuned())\ntest('mine', () => plain())", undefined],
    ["test('mine', () => tuned())", 'uses makeSteady'],
    ["function start() {\n  return tuned()\n}\ntest('mine', start)", 'uses makeSteady'],
    ["tuned()\ntest('mine', () => plain())", 'uses makeSteady'],
    ["test.before(() => tuned())\ntest('mine', () => plain())", 'uses makeSteady'],
    ["test('mine', () => fork(new URL('./child.ts', import.meta.url)))", 'uses failureDetector'],
    ["test('mine', () => mock())", 'starts no member'],
    ["test('other', () => plain())", 'was not found'],
  ]
  for (const [index, [code, expected]] of cases.entries())
    t.is(objectionTo(write(`${index}.spec.ts`, imports + code), 'mine'), expected, code)
  const rust = write(
    'tests.rs',
    'fn tuned() {\n    config.locks.lease *= 2;\n}\nfn first() { tuned() }\nfn second() {}',
  )
  t.deepEqual([objectionTo(rust, 'first'), objectionTo(rust, 'second')], ['uses .locks.lease *=', undefined])
})
