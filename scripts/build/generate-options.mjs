// Writes what TypeScript and the manual say of options that `crates/proto/src/shared/config/mod.rs` declares. `generate.mjs` calls it.
import { readFileSync } from 'node:fs'
import { join, posix } from 'node:path'
import { ROOT } from './tools.mjs'

const SOURCE = 'crates/proto/src/shared/config/mod.rs'
const TYPES = 'ts/options/options.ts'
/** TypeScript has types and checks of its own for these types of Rust: [type, check]. */
const OWN = {
  Interest: ["'adaptive' | RumorInterest", 'rumor'],
  Model: ['PhiModel', 'model'],
}

/** @typedef {{ path: string, doc: string, type: string, check: string }} Option */

const plain = (number) => number.replaceAll('_', '').replace(/\.0$/, '')

/** The check of a range, and the range in words. */
function rangeOf(type, range) {
  const [, from, to] = /^([\d_]+)\.\.=?([\d_]*)$/.exec(range) ?? []
  if (type === 'u8') return [`wholeSeconds(${from}, ${to})`, `${plain(from)}..${plain(to)}, whole seconds`]
  if (from !== undefined && to === '') return [`integer(${from})`, `At least ${plain(from)}`]
  if (from !== undefined) return [`integer(${from}, ${to})`, `${plain(from)}..${plain(to)}`]
  const [, above] = /^Above\((.*)\)$/.exec(range) ?? []
  if (above === undefined) throw new Error(`${SOURCE}: what is the range ${range}?`)
  return [`above(${plain(above)})`, `Above ${plain(above)}`]
}

/** All options that Rust declares. */
function declared() {
  const source = readFileSync(join(ROOT, SOURCE), 'utf8')
  /** The names by which users choose among the values of a type, from `choices!`. */
  const choices = (type) => {
    const [, body = ''] = new RegExp(`^ {4}${type} \\{ (.*) \\}$`, 'm').exec(source) ?? []
    return new Map(
      [...body.matchAll(/"([^"]+)" = (\w+)/g)].map(([, name, value]) => [`${type}::${value}`, name]),
    )
  }
  const shown = (type, text) => {
    if (type === 'u8') return `${text}000`
    const name = choices(type).get(text)
    return name === undefined ? plain(/^ms\((.*)\)$/.exec(text)?.[1] ?? text) : `\`'${name}'\``
  }
  /** What the profiles `local` and `wan` have instead of a default. */
  const others = (type, field) =>
    ['local', 'wan'].flatMap((profile) => {
      const body = new RegExp(`pub fn ${profile}\\(\\).*?\\n {4}\\}`, 's').exec(source)?.[0] ?? ''
      const [, other] = new RegExp(`\\.${field} = (.*);`).exec(body) ?? []
      return other === undefined ? [] : [`\`${profile}\` ${shown(type, other)}`]
    })
  /** @type {Option[]} */
  const options = []
  let comments = []
  for (const line of source.split('\n').map((text) => text.trim())) {
    const [, comment] = /^\/\/\/ (.*)/.exec(line) ?? []
    if (comment !== undefined) comments.push(comment)
    const [, field, type = '', value, path, range] =
      /^pub (\w+): (\S+) = (.+?) => "([\w.]+)"(?: in (.+))?,$/.exec(line) ?? []
    if (path !== undefined) {
      const names = [...choices(type).values()].map((name) => `'${name}'`)
      const [check, limits] =
        range === undefined ? [`oneOf(${names.join(', ')})`, undefined] : rangeOf(type, range)
      // A default that depends on more stands in the comment itself.
      const [, text, own] = /^(.*?)(?: Default ([^.]+)\.)?$/.exec(comments.join(' ')) ?? []
      const profiles = others(type, field).join(', ')
      const fallback = own ?? shown(type, value) + (profiles && ` (${profiles})`)
      const simple = type === 'bool' ? ['boolean', 'boolean'] : [range ? 'number' : names.join(' | '), check]
      const end = limits === undefined ? `Default ${fallback}.` : `${limits}; default ${fallback}.`
      const [typed, checked] = OWN[type] ?? simple
      options.push({ path, doc: `${text} ${end}`, type: typed, check: checked })
    }
    if (!line.startsWith('//')) comments = []
  }
  if (options.length !== source.match(/ => "/g)?.length)
    throw new Error(
      `${SOURCE}: each option must stand on one line, as \`pub name: Type = default => "name" in range,\``,
    )
  return options
}

/** A comment as wide as those of the sources. */
function comment(text, indent) {
  if (indent.length + text.length + 7 <= 110) return `${indent}/** ${text} */\n`
  const lines = ['']
  for (const word of text.split(' ')) {
    const line = `${lines.at(-1)} ${word}`
    if (indent.length + 2 + line.length > 110) lines.push(` ${word}`)
    else lines[lines.length - 1] = line
  }
  return `${indent}/**\n${lines.map((line) => `${indent} *${line}\n`).join('')}${indent} */\n`
}

/** Replaces what is between `// <group>` and `// </group>`. The group of options without a dot in their name is `top`. */
function sections(text, line) {
  const options = declared()
  const groupOf = ({ path }) => (path.includes('.') ? path.split('.')[0] : 'top')
  const missing = new Set(options.map(groupOf))
  const written = text.replace(/^( *)\/\/ <(\w+)>.*\n[\s\S]*?\/\/ <\/\2>$/gm, (_, indent, group) => {
    missing.delete(group)
    const own = options.filter((option) => groupOf(option) === group)
    const lines = own.map((option) => line(option, option.path.split('.').at(-1), indent))
    return `${indent}// <${group}> written by scripts/build/generate.mjs from ${SOURCE}\n${lines.join('')}${indent}// </${group}>`
  })
  if (missing.size > 0) throw new Error(`no place for ${[...missing].join(', ')}`)
  return written
}

/** The types of `ClusterOptions`. */
export const optionTypes = (text) =>
  sections(
    text,
    ({ doc, type }, name, indent) => `${comment(doc, indent)}${indent}${name}?: ${type} | undefined\n`,
  )

/** The checks of options. */
export const optionChecks = (text) =>
  sections(text, ({ check }, name, indent) => `${indent}${name === check ? name : `${name}: ${check}`},\n`)

const grouped = (text) => text.replace(/\d{4,}/g, (digits) => Number(digits).toLocaleString('en'))

/** The text of a comment on one line. */
export const flat = (comment) => comment.replace(/\s*\n\s*\* ?/g, ' ').trim()

/** Turns a page in brackets, such as `(docs/production/health.md#problems)`, into a link. */
export const linked = (text) =>
  text.replace(/\((docs\/)?(\w[\w/-]*)\.md(#[\w-]+)?\)/g, (_, docs, page, place = '') => {
    const name = page.split('/').at(-1).replaceAll('-', ' ').toLowerCase()
    return `([${name}](${posix.relative('docs/reference', `${docs ?? ''}${page}`)}.md${place}))`
  })

/** The rows of `docs/reference/options.md` by the names of the options, from the comments of `ClusterOptions`. Each comment ends with the default. */
function rows() {
  const text = readFileSync(join(ROOT, TYPES), 'utf8')
  const found = new Map()
  let group = ''
  for (const [, doc, indent, name, type] of optionTypes(text.slice(text.indexOf('interface ClusterOptions')))
    // A comment and what it belongs to.
    .matchAll(/\/\*\*((?:(?!\*\/)[\s\S])*)\*\/\n( *)(export interface \w+|\w+)\??:?(.*)$/gm)) {
    if (name === 'export interface Limits') group = 'limits.'
    else if (type === '') group = `${name}.`
    else if (indent.length === 2 && group !== 'limits.') group = ''
    if (type === '' || name.includes(' ') || type.startsWith(' Limits')) continue
    const [, meaning, range = '', fallback] = /^(.*\.) (?:([^;]*); )?[Dd]efault (.*)\.$/.exec(flat(doc)) ?? []
    if (fallback === undefined)
      throw new Error(`${TYPES}: the comment of ${group}${name} must end with its default`)
    const prose = linked(meaning)
    const cells = [`\`${group}${name}\``, grouped(fallback), grouped(range), prose]
    found.set(`${group}${name}`, `| ${cells.join(' | ')} |\n`)
  }
  return found
}

/** The tables of `docs/reference/options.md`: between `<!-- options: name gossip.* -->` and the next comment stand the rows of these options. */
export function optionTables(text) {
  const all = rows()
  const written = text.replace(/(<!-- options: (.*) -->\n)[\s\S]*?(?=<!--)/g, (_, head, names) => {
    const wanted = names.split(' ').flatMap((name) => {
      const paths = [...all.keys()].filter((path) =>
        name.endsWith('*') ? path.startsWith(name.slice(0, -1)) : path === name,
      )
      if (paths.length === 0) throw new Error(`docs/reference/options.md: there is no option ${name}`)
      return paths
    })
    const lines = wanted.map((path) => {
      const row = all.get(path)
      all.delete(path)
      return row
    })
    return `${head}\n| option | default | range | meaning |\n|---|---|---|---|\n${lines.join('')}\n`
  })
  if (all.size > 0)
    throw new Error(`docs/reference/options.md has no place for ${[...all.keys()].join(', ')}`)
  return written
}
