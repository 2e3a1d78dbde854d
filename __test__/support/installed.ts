import { cpSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'

const root = join(import.meta.dirname, '../..')

/** The package without a binary, in a folder of its own. */
export function installed(t: ExecutionContext): { folder: string; hearsay: string } {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-native-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  const hearsay = join(folder, 'node_modules/hearsay')
  mkdirSync(join(hearsay, 'native'), { recursive: true })
  cpSync(join(root, 'dist'), join(hearsay, 'dist'), { recursive: true })
  cpSync(join(root, 'package.json'), join(hearsay, 'package.json'))
  cpSync(join(root, 'native/hearsay.cjs'), join(hearsay, 'native/hearsay.cjs'))
  return { folder, hearsay }
}
