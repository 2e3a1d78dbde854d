// Checks restores. All three operations have the name of an archive as `key`. `backup` has the archive's
// `values` and its counter `n` before the backup, and `archive` has what a member reads after the `restore`.
import { isDeepStrictEqual } from 'node:util'
import { callsOf } from '../history.ts'
import type { Facts } from './facts.ts'
import type { Verdict } from './verdict.ts'

const RESTORE = 'Restore and import'

/** When a restore has succeeded, every live member has the values and counters of the backup. */
export function checkRestores({ history, timeline, core }: Facts, verdict: Verdict): void {
  const succeeded = (op: string, name: string | undefined) =>
    callsOf(history, op).find(({ key, result }) => key === name && result === 'ok')
  for (const read of callsOf(history, 'archive')) {
    const { run, key, values = {}, n, end } = read
    const [backup, restore] = [succeeded('backup', key), succeeded('restore', key)]
    // `checkErrors` judges a command that failed.
    if (backup === undefined || restore === undefined) continue
    if (!verdict.admits(RESTORE, core.waitedFor(restore, timeline.runOf(read)))) continue
    if (!isDeepStrictEqual(values, backup.values)) {
      const wrong = Object.keys({ ...backup.values, ...values }).filter(
        (name) => values[name] !== backup.values?.[name],
      )
      verdict.fail(RESTORE, end, `after the restore ${restore.id}, ${run} has wrong values for ${wrong}`)
    }
    if (n !== backup.n)
      verdict.fail(RESTORE, end, `after the restore ${restore.id}, ${run} counts ${n} instead of ${backup.n}`)
  }
}
