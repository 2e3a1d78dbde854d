import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

export const root = join(import.meta.dirname, '../..')
export const load = (...path: string[]) => import(pathToFileURL(join(...path)).href)

/** Copies a TypeScript example out of the repository and compiles it before the tests. Returns the copy's path. */
export function copyExample(name: string): string {
  const parent = mkdtempSync(join(tmpdir(), 'hearsay-examples-'))
  const copy = join(parent, name)
  test.before(`a copy of ${name} compiles in strict mode`, async () => {
    mkdirSync(join(parent, 'node_modules'))
    symlinkSync(root, join(parent, 'node_modules/hearsay'), 'junction')
    symlinkSync(join(root, 'node_modules/@types'), join(parent, 'node_modules/@types'), 'junction')
    cpSync(join(root, 'examples', name), copy, { recursive: true })
    await promisify(execFile)(process.execPath, [join(root, 'node_modules/typescript7/bin/tsc'), '-p', copy])
  })
  test.after.always(() => rmSync(parent, { recursive: true, force: true, maxRetries: 3 }))
  return copy
}
