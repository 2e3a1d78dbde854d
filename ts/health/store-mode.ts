import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { attempt } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import { quoteForShell } from '../common/plain.ts'

const OTHERS_READ_BIT = 0o004
const OTHERS_EXECUTE_BIT = 0o001

const hasMode = (path: string, bit: number): boolean =>
  ((attempt(() => statSync(path).mode) ?? 0) & bit) !== 0

const isWorldReadable = (directory: string): boolean =>
  hasMode(directory, OTHERS_EXECUTE_BIT) && hasMode(join(directory, 'hearsay.log'), OTHERS_READ_BIT)

/**
 * Warns if every user of the machine can read the store at `path`. Group access is assumed to be intended.
 */
export function warnOfReadableStore(path: string | undefined, log: Log): void {
  if (path === undefined || process.platform === 'win32' || !hasMode(path, OTHERS_EXECUTE_BIT)) return
  // Processes that share a path use numbered subdirectories.
  const numbered = (attempt(() => readdirSync(path)) ?? []).filter((name) => /^\d+$/.test(name))
  if (!isWorldReadable(path) && !numbered.some((name) => isWorldReadable(join(path, name)))) return
  log.advise(
    { path },
    'other users of this machine can read the store',
    `Run: chmod 700 ${quoteForShell(path)}`,
  )
}
