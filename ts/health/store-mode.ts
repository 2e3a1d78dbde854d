import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { attempt } from '../common/errors.js'
import type { Log } from '../common/log.js'
import { shellWord } from '../common/plain.js'

const OTHERS_READ = 0o004
const OTHERS_ENTER = 0o001

const hasMode = (path: string, bit: number): boolean =>
  ((attempt(() => statSync(path).mode) ?? 0) & bit) !== 0

const isReadable = (directory: string): boolean =>
  hasMode(directory, OTHERS_ENTER) && hasMode(join(directory, 'hearsay.log'), OTHERS_READ)

/**
 * Warns if every user of the machine can read the store at `path`. Group access is assumed to be intended.
 */
export function warnOfReadableStore(path: string | undefined, log: Log): void {
  if (path === undefined || process.platform === 'win32' || !hasMode(path, OTHERS_ENTER)) return
  // Processes that share a path use numbered subdirectories.
  const numbered = (attempt(() => readdirSync(path)) ?? []).filter((name) => /^\d+$/.test(name))
  if (!isReadable(path) && !numbered.some((name) => isReadable(join(path, name)))) return
  log.advise({ path }, 'other users of this machine can read the store', `Run: chmod 700 ${shellWord(path)}`)
}
