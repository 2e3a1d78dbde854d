// Finds out from the source of a test whether its members keep the default timeouts, leases and failure detection.
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join, sep } from 'node:path'

/** The helpers and options that change these defaults. A profile, and the timeout of a single call, do not count. */
const TUNING = {
  js: /\b(EXTENDS_LEASES|leasesPreload|makeSteady|failureDetector|blockedMaxMs|slowClock|tickingClock)\b/,
  rust: /\bextend_leases\b|\.(detector|locks)\.[\w.]+ [*/+-]?=(?!=)/,
}

/** What starts a member or a process. A test of mocks keeps every default, and proves nothing about them. */
const STARTS_MEMBER = /\b(Cluster\.start|createTestCluster|lazyCluster|spawn|fork|execFile)\b/

const DECLARATION = /^(?:export |pub\S* |async )*(?:const|let|function\*?|class|fn) (\w+)/
const IMPORT = /^import (?!type)([^']*)'(\.[^']+)'/
/** A hook, or a call such as `extendLeases()`, which affects every test of its file. */
const SETUP = /^(test\.(serial\.)?before|(await )?(?!test\()\w+\((?!\s*['"`]))/

/** A top-level statement. */
interface Statement {
  code: string
  /** The names that it declares, or imports from `helper`. */
  names: string[]
  helper: string | undefined
}

/** The source file at a path relative to `file`, if it belongs to the tests. */
function helperAt(file: string, path: string): string | undefined {
  const helper = join(dirname(file), path)
  const isHelper = helper.includes(`__test__${sep}`) && /\.m?[jt]s$/.test(helper) && existsSync(helper)
  return isHelper ? helper : undefined
}

function parse(file: string, code: string): Statement {
  const [, imported, path] = IMPORT.exec(code) ?? []
  if (path === undefined) return { code, names: DECLARATION.exec(code)?.slice(1) ?? [], helper: undefined }
  return { code, names: imported?.match(/\w+/g) ?? [], helper: helperAt(file, path) }
}

const parsed = new Map<string, Statement[]>()

/** Splits a formatted file, in which only top-level statements begin with a letter. Rust is split at its functions. */
function statementsOf(file: string): Statement[] {
  const known = parsed.get(file)
  if (known !== undefined) return known
  const boundary = file.endsWith('.rs') ? /^ *(?=(?:pub\S* )?(?:async )?fn |const [A-Z])/m : /^(?=[a-z])/m
  const withoutComments = readFileSync(file, 'utf8').replace(/^ *(\/\/|\/\*\*|\*[ /]).*/gm, '')
  const statements = withoutComments.split(boundary).map((code) => parse(file, code))
  parsed.set(file, statements)
  return statements
}

/** Adds to `reached` what `code` uses directly or indirectly: declarations, helpers, and programs that it names by URL. */
function follow(file: string, code: string, reached: Set<Statement>): void {
  const words = new Set(code.match(/\w+/g))
  for (const statement of statementsOf(file)) {
    const used = statement.names.filter((name) => words.has(name))
    if (used.length === 0) continue
    if (statement.helper === undefined) reach(file, statement, reached)
    else follow(statement.helper, used.join(' '), reached)
  }
  for (const [, path = ''] of code.matchAll(/new URL\('([^']+)'/g)) {
    const program = helperAt(file, path)
    if (program !== undefined)
      for (const statement of statementsOf(program)) reach(program, statement, reached)
  }
}

function reach(file: string, statement: Statement, reached: Set<Statement>): void {
  if (reached.has(statement) || IMPORT.test(statement.code)) return
  reached.add(statement)
  follow(file, statement.code, reached)
}

/**
 * Why the test with this title does not show how the default options behave, or undefined if it does. Of a Rust test, it
 * reads only the functions in the same file.
 */
export function objectionTo(file: string, title: string): string | undefined {
  const statements = statementsOf(file)
  const body = statements.find(({ code }) => code.replaceAll('\\', '').includes(title))
  if (body === undefined) return 'was not found'
  const isRust = file.endsWith('.rs')
  const setup = isRust ? [] : statements.filter(({ code }) => SETUP.test(code))
  const reached = new Set<Statement>()
  for (const statement of [body, ...setup]) reach(file, statement, reached)
  const code = [...reached].map((statement) => statement.code).join('\n')
  const [tuning] = TUNING[isRust ? 'rust' : 'js'].exec(code) ?? []
  if (tuning !== undefined) return `uses ${tuning}`
  return isRust || STARTS_MEMBER.test(code) ? undefined : 'starts no member'
}
