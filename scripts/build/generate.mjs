// Writes what TypeScript and the manual share with Rust from the Rust source, where it is declared: options, events, counters and status codes.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { flat, linked, optionChecks, optionTables, optionTypes } from './generate-options.mjs'
import { ROOT } from './tools.mjs'

const read = (path) => readFileSync(join(ROOT, path), 'utf8')
const camel = (name) => name.replace(/_(\w)/g, (_, letter) => letter.toUpperCase())

/** The type of what each method of `Reader` returns. */
const READ = {
  answer: 'RawAnswer',
  change: 'RawChange',
  flag: 'boolean',
  healed: 'PartitionHealed',
  json: 'object',
  level: 'LogLevel',
  member: 'Member',
  message: 'RawMessage',
  names: 'string[]',
  number: 'number',
  text: 'string',
}

/** Events that the addon packs, from `kinds!`. Those whose member is read later are only listed. */
function events() {
  const source = 'crates/addon/src/events.rs'
  const found = [...read(source).matchAll(/^ {4}(\d+) (\w)(\w*)\((.*)\)(?: \w+)?;$/gm)].map(
    ([, number, first = '', rest, fields = '']) => ({
      number,
      type: first.toLowerCase() + rest,
      fields: fields === '' ? [] : fields.split(', ').map((field) => field.split(': ')),
    }),
  )
  if (found.length === 0 || found.length !== read(source).match(/^ {4}\d+ \w/gm)?.length)
    throw new Error(`${source}: each line of \`kinds!\` must be \`NUMBER Name(field: how, …) group;\``)
  const isLater = ({ fields }) => fields[0]?.[1] === 'later'
  const later = found.filter(isLater)
  const plain = found.filter((event) => !isLater(event))
  const types = plain.map(({ type, fields }) => {
    const typed = fields.map(([name, how]) => `; ${name}: ${READ[how]}`)
    return `  | { type: '${type}'${typed.join('')} }\n`
  })
  const cases = plain.map(({ number, type, fields }) => {
    const values = [`type: '${type}'`, ...fields.map(([name, how]) => `${name}: reader.${how}()`)]
    const line = `      return { ${values.join(', ')} }\n`
    const lines = `      return {\n${values.map((value) => `        ${value},\n`).join('')}      }\n`
    return `    case ${number}:\n${line.length > 111 ? lines : line}`
  })
  return `// Written by scripts/build/generate.mjs from \`kinds!\` in ${source}.\n
import type { LogLevel } from '../common/log.ts'
import type { Member } from '../common/member.ts'
import type { PartitionHealed, RawAnswer, RawChange, RawMessage, Reader } from './reader.ts'\n
/** The name of an event about a member. */
export type MemberEventName =\n${later.map(({ type }) => `  | '${type}'\n`).join('')}
/** Names of the events about a member, by the kind that the addon gives them. */
export const MEMBER_EVENTS: Readonly<Partial<Record<number, MemberEventName>>> = {
${later.map(({ number, type }) => `  ${number}: '${type}',\n`).join('')}}\n
/** An event that the addon reports, but for those about a member. */
export type PlainEvent =\n${types.join('')}
/** Reads an event of this kind; undefined for one that is unknown. */
export function readEvent(kind: number, reader: Reader): PlainEvent | undefined {
  switch (kind) {\n${cases.join('')}    default:
      return undefined
  }
}
`
}

/**
 * Counters and gauges by part of `cluster.metrics()`, from `counters!` and `gauges!`.
 *
 * @typedef {{ name: string, doc: string, gauge: boolean }} Value
 */
function counters() {
  const protocol = 'crates/proto/src/shared/metrics.rs'
  const sources = [protocol, 'crates/runtime/src/metrics.rs']
  const [, list = ''] = /const PREFIXES: .* = \[(.*)\]/.exec(read(protocol)) ?? []
  const prefixes = [...list.matchAll(/"(\w+)"/g)].map(([, name = '']) => name)
  /** @type {Map<string, Value[]>} */
  const parts = new Map()
  for (const [, macro, body = ''] of sources.flatMap((source) => [
    ...read(source).matchAll(/^(counters|gauges)! \{\n(.*?)^\}/gms),
  ])) {
    let part = ''
    let gauge = macro === 'gauges'
    let doc = ''
    for (const line of body.split('\n').map((text) => text.trim())) {
      const [, comment] = /^\/\/\/ (.*)/.exec(line) ?? []
      const [, field] = /^(\w+),$/.exec(line) ?? []
      if (comment !== undefined) {
        doc += doc === '' ? comment : ` ${comment}`
        continue
      }
      if (field !== undefined) {
        const prefix = prefixes.find((one) => field.startsWith(`${one}_`))
        const name = camel(prefix === undefined ? field : field.slice(prefix.length + 1))
        const values = parts.get(camel(prefix ?? part)) ?? []
        // The protocol and the sockets may both define this counter. It appears once.
        if (values.every((value) => value.name !== name)) values.push({ name, doc, gauge })
        parts.set(camel(prefix ?? part), values)
      }
      if (line === '} gauges {') gauge = true
      part = / in (\w+) \{$/.exec(line)?.[1] ?? part
      doc = ''
    }
  }
  if (parts.size === 0) throw new Error(`${sources.join(' and ')} have no counters`)
  const sorted = [...parts].sort()
  const types = sorted.map(([part, values]) => {
    const lines = values.map(({ name, doc }) => `    /** ${doc} */\n    ${name}: number\n`)
    return `  ${part}: {\n${lines.join('')}  }\n`
  })
  const gauges = sorted.flatMap(([part, values]) =>
    values.filter(({ gauge }) => gauge).map(({ name }) => `  '${part}.${name}',\n`),
  )
  return `// Written by scripts/build/generate.mjs from ${sources.join(' and ')}.\n
/** What the addon counts, by part of \`cluster.metrics()\`. */
export interface Counters {\n${types.join('')}}\n
/** What can fall: everything else only grows. */
export const GAUGES: ReadonlySet<string> = new Set([\n${gauges.join('')}])\n`
}

/** Statuses of requests and flags of the inbox, from the documented `u8` constants of the addon and of the message protocol. */
function codes() {
  const [addon, exchange] = ['crates/addon/src/codes.rs', 'crates/messages/src/exchange']
  const files = readdirSync(join(ROOT, exchange)).filter((name) => name.endsWith('.rs'))
  const source = [addon, ...files.map((name) => `${exchange}/${name}`)].map(read).join('')
  const constants = (text, write) => {
    const found = [...text.matchAll(/\/\/\/ (.*)\n *pub const (\w+): u8 = (\d+);/g)]
    if (found.length === 0 || found.length !== text.match(/ const /g)?.length)
      throw new Error(
        `${addon}, ${exchange}: each code must be a \`pub const\` of type u8 with a one-line comment`,
      )
    return found.map(([, doc, name, value]) => write(doc, name, value)).join('')
  }
  const body = (module) => new RegExp(`^pub mod ${module} \\{\\n(.*?)^\\}`, 'ms').exec(source)?.[1] ?? ''
  const single = (doc, name, value) => `/** ${doc} */\nexport const ${name} = ${value}\n`
  const field = (doc, name, value) => `  /** ${doc} */\n  ${camel(name.toLowerCase())}: ${value},\n`
  return `// Written by scripts/build/generate.mjs from ${addon} and \`status\` in ${exchange}.\n
/** The status of an answer, as the responding member sends it. */
export const Status = {\n${constants(body('status'), field)}} as const\n
/** The status that the addon reports for a request without an answer. */
export const LocalStatus = {\n${constants(body('local_status'), field)}} as const\n
${constants(read(addon).replace(/^pub mod .*?^\}/gms, ''), single)}
// Flags of a record in the inbox.\n
${constants(body('flag'), single)}`
}

/** How the table of events names arguments, by their names or their types. It lists the fields of others. */
const ARGUMENTS = {
  self: 'this member',
  other: 'the other member',
  Member: 'the member',
  Problem: 'the [problem](problems.md)',
  Error: 'the error',
}

/** The table of events in the manual, from the comments of `ClusterEvents`. */
function eventTable(text) {
  const source = read('ts/members/events.ts') + read('ts/addon/reader.ts')
  const fieldsOf = (type) => {
    const [, fields = type] = new RegExp(`^export interface ${type} \\{\\n(.*?)^\\}`, 'ms').exec(source) ?? []
    return `\`{ ${Array.from(fields.matchAll(/(?<=^ {2}|[{;] )\w+(?=:)/gm)).join(', ')} }\``
  }
  const [, declared = ''] = /^export type ClusterEvents = \{\n(.*?)^\}/ms.exec(source) ?? []
  const found = [...declared.matchAll(/\/\*\*((?:(?!\*\/).)*)\*\/\n {2}(\w+): \[(\w+): ([^\n]*)\]$/gms)]
  if (found.length !== declared.match(/^ {2}\w+:/gm)?.length)
    throw new Error('an event of `ClusterEvents` lacks its comment')
  const rows = found.map(([, comment = '', name, label = '', type = '']) => {
    const argument = ARGUMENTS[label] ?? ARGUMENTS[type] ?? fieldsOf(type)
    return `| \`${name}\` | ${argument} | ${linked(flat(comment))} |\n`
  })
  const table = `\n| event | argument | when |\n|---|---|---|\n${rows.join('')}\n`
  return text.replace(/(?<=<!-- events -->\n).*?(?=<!--)/s, () => table)
}

/**
 * Copies the table of codes from the hover text in `source` into a page.
 *
 * @type {(source: string) => (page: string) => string}
 */
const codeTable = (source) => (page) => {
  const rows = read(source).match(/(?<=^ \* )\|.*/gm)
  if (rows === null) throw new Error(`${source} has no table of codes`)
  return page.replace(/(?<=<!-- codes -->\n).*?(?=<!--)/s, () => `\n${linked(rows.join('\n'))}\n\n`)
}

/** What is written, and how from its present text. */
const files = {
  'ts/addon/events.ts': events,
  'ts/addon/counters.ts': counters,
  'ts/addon/codes.ts': codes,
  'ts/options/options.ts': optionTypes,
  'ts/options/check.ts': optionChecks,
  'docs/reference/options.md': optionTables,
  'docs/reference/api.md': eventTable,
  'docs/reference/errors.md': codeTable('ts/common/errors.ts'),
  'docs/reference/problems.md': codeTable('ts/health/problem-codes.ts'),
}

/** Writes the files that are out of date, or only names them. */
export function generate({ check = false } = {}) {
  return Object.entries(files).filter(([target, write]) => {
    const path = join(ROOT, target)
    const present = readFileSync(path, { encoding: 'utf8', flag: 'a+' })
    const text = write(present)
    if (text !== present && !check) writeFileSync(path, text)
    return text !== present
  })
}

if (import.meta.main) {
  const check = process.argv[2] === '--check'
  for (const [target] of generate({ check })) {
    console.error(
      check ? `${target} is out of date: run \`node scripts/build/generate.mjs\`` : `wrote ${target}`,
    )
    if (check) process.exitCode = 1
  }
}
