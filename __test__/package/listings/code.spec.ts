import { join } from 'node:path'
import test from 'ava'
import ts from 'typescript'
import { type Listing, listingsIn, root } from './manual.ts'

/** The type of `app` in a listing: that of the first pattern that matches its page and code. */
const APPS: [RegExp, string][] = [
  [/Nest on Fastify/, 'ExpressApp & FastifyApp & NestApp'],
  [/nestjs\.md/, 'NestApp'],
  [/koa-session/, 'KoaApp'],
  [/app\.(register|addHook)/, 'FastifyApp'],
  [/./, 'ExpressApp'],
]

/** Declares `app` on the listing's first line, so that line numbers stay. */
function source({ page, language, code }: Listing): string {
  const type = APPS.find(([pattern]) => pattern.test(page + code))?.[1]
  if (!/\bapp\b[.,]/.test(code) || /\b(const|let) app\b/.test(code)) return code
  return `${language === 'ts' ? `declare const app: ${type};` : `/** @type {${type}} */ const app = Object();`} ${code}`
}

/**
 * The compiler's errors. The files seem to be inside the package, so `hearsay` resolves to the declarations
 * in `dist`.
 */
function errorsOf(listings: Listing[]): string[] {
  const here = join(root, '__test__/package/listings').replaceAll('\\', '/')
  const extension = ({ language, code }: Listing) =>
    code.includes('module.exports') ? 'cjs' : `m${language}`
  const files = new Map(listings.map((listing, i) => [`${here}/${i}.${extension(listing)}`, listing]))
  const options: ts.CompilerOptions = {
    target: ts.ScriptTarget.ES2025,
    lib: ['lib.es2025.d.ts', 'lib.esnext.disposable.d.ts'],
    module: ts.ModuleKind.NodeNext,
    types: ['node'],
    typeRoots: [join(root, 'node_modules/@types')],
    strict: true,
    // JavaScript listings do not annotate their parameters.
    noImplicitAny: false,
    allowJs: true,
    checkJs: true,
    experimentalDecorators: true,
    noEmit: true,
  }
  const host = ts.createCompilerHost(options)
  host.readFile = (path) => {
    const listing = files.get(path)
    return listing === undefined ? ts.sys.readFile(path) : source(listing)
  }
  const program = ts.createProgram([`${here}/prelude.d.ts`, ...files.keys()], options, host)
  return program.getRootFileNames().flatMap((path) => {
    const file = program.getSourceFile(path) as ts.SourceFile
    const { page = 'prelude.d.ts', line = 1 } = files.get(path) ?? {}
    return [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)].map(
      ({ start = 0, messageText }) =>
        `${page}:${line + file.getLineAndCharacterOfPosition(start).line}: ${ts.flattenDiagnosticMessageText(messageText, '\n')}`,
    )
  })
}

test('every JavaScript and TypeScript listing type-checks against the package', (t) => {
  t.timeout(600_000)
  const listings = listingsIn('js', 'ts')
  t.true(listings.length > 50)
  const wrong = [
    "cluster.locks('a')",
    "await Cluster.start({ seed: ['a:1'] })",
    "import { gone } from 'hearsay/cache'",
    "online.lists('a')",
    'undeclared()',
  ].map((code, i) => ({ page: 'wrong', line: i + 1, language: 'js', code }))
  const errors = errorsOf([...listings, ...wrong])
  t.deepEqual(
    errors.filter((error) => !error.startsWith('wrong:')),
    [],
  )
  for (const { line, code } of wrong)
    t.true(
      errors.some((error) => error.startsWith(`wrong:${line}:`)),
      code,
    )
})
