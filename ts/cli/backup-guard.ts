// Keeps a scheduled backup from replacing the last good file after the cluster has lost its state.
import { createReadStream } from 'node:fs'
import { stat } from 'node:fs/promises'
import { counterKeyOf } from '../common/counter-layout.ts'
import { messageOf } from '../common/errors.ts'
import { plain } from '../common/plain.ts'
import type { BackupEntry } from '../operation/http/backup-format.ts'
import { CommandFailed } from './args.ts'
import { isCounterEntry, readBackup } from './backup-file.ts'
import { ErrorResponse } from './client.ts'
import { formatKeyCount } from './progress.ts'

/** Of a larger file, an evenly spaced sample of keys is compared, to bound the memory. */
const SAMPLE_KEYS_MAX = 8_192
/** The new backup must have at least this share of the previous file's keys. */
const KEPT_SHARE_MIN = 0.1

/** Identifies a key across backups. A counter counts as one key, because its entries are replaced daily. */
const identityOf = (entry: BackupEntry): string =>
  JSON.stringify([entry.namespace, isCounterEntry(entry) ? counterKeyOf(entry.key) : entry.key])

/** Compares a new backup with the file that it would replace. */
export interface ReplacementGuard {
  /** Records an entry of the new backup. */
  see(entry: BackupEntry): void
  /** Throws if the new backup lacks nearly all unexpired keys of the previous file. */
  check(): void
}

/** Reads the file at `path`. Returns undefined if there is no such file. */
export async function guardReplacement(path: string): Promise<ReplacementGuard | undefined> {
  if (!(await stat(path).catch(() => undefined))?.isFile()) return undefined
  let sample: string[] = []
  let [count, stride, last] = [0, 1, '']
  try {
    for await (const { entry } of readBackup(createReadStream(path))) {
      const identity = identityOf(entry)
      if (identity === last || (entry.expiresAt !== undefined && entry.expiresAt <= Date.now())) continue
      last = identity
      if (count++ % stride === 0) sample.push(identity)
      if (sample.length < SAMPLE_KEYS_MAX) continue
      sample = sample.filter((_, at) => at % 2 === 0)
      stride *= 2
    }
  } catch (error) {
    // The readable part of a damaged backup is still protected. Any other content has no keys to lose.
    if (!(error instanceof CommandFailed || error instanceof ErrorResponse))
      throw new CommandFailed(
        `cannot read the previous backup: ${plain(messageOf(error))}. Pass --force to replace it.`,
      )
  }
  const missing = new Set(sample)
  return {
    see: (entry) => void missing.delete(identityOf(entry)),
    check() {
      if (sample.length - missing.size >= sample.length * KEPT_SHARE_MIN) return
      const percent = Math.floor((100 * missing.size) / sample.length)
      throw new CommandFailed(
        `the new backup lacks ${percent}% of the ${formatKeyCount(count)} in ${plain(path)}, so that file was kept. ` +
          'If the cluster has lost its state, restore the file. Otherwise use another file name, or pass --force.',
      )
    },
  }
}
