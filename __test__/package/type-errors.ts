import { createRequire } from 'node:module'
import { join } from 'node:path'

// An import would first scan the whole compiler for the names of its exports.
const ts: typeof import('typescript') = createRequire(import.meta.url)('typescript')
const TYPES = ['--types', 'node', '--typeRoots', join(import.meta.dirname, '../../node_modules/@types')]
const OTHER_PACKAGE = /\/node_modules\/(?!hearsay\/|\.pnpm\/)/

/**
 * The errors that `tsc --strict` with these arguments finds in a project and in hearsay's declarations. The declarations of
 * other packages are not checked: they would take most of the time, and may have errors of their own.
 */
export function typeErrors(project: string, args: readonly string[]): string[] {
  const { options, fileNames, errors } = ts.parseCommandLine(['--noEmit', '--strict', ...TYPES, ...args])
  const host = ts.createCompilerHost(options)
  host.getCurrentDirectory = () => project
  host.jsDocParsingMode = ts.JSDocParsingMode.ParseForTypeErrors
  const program = ts.createProgram(
    fileNames.map((name) => join(project, name)),
    options,
    host,
  )
  const files = program.getSourceFiles().filter(({ fileName }) => !OTHER_PACKAGE.test(fileName))
  return [
    ...errors,
    ...program.getOptionsDiagnostics(),
    ...program.getGlobalDiagnostics(),
    ...files.flatMap((file) => [
      ...program.getSyntacticDiagnostics(file),
      ...program.getSemanticDiagnostics(file),
    ]),
  ].map((error) => ts.formatDiagnostic(error, host).trim())
}
