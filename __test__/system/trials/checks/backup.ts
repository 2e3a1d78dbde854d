// Checks restores. All three operations have the name of an archive as `key`. `backup` has the archive's
// `values` and its counter `n` before the backup, and `archive` has what a member reads after the `restore`.
import { isDeepStrictEqual } from 'node:util'
import { callsOf, type History, type Run } from '../history.js'
import type { Assumptions } from './assumptions.js'
import { Contacts } from './contacts.js'
import type { Verdict } from './verdict.js'

const RESTORE = 'Restore and import'

/** When a restore has succeeded, every live member has the values and counters of the backup. */
export function checkRestores(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const runs = new Map(history.runs.map((run) => [run.id, run]))
  const contacts = new Contacts(history, assumptions)
  const succeeded = (op: string, name: string | undefined) =>
    callsOf(history, op).find(({ key, result }) => key === name && result === 'ok')
  for (const { run, key, values = {}, n, end } of callsOf(history, 'archive')) {
    const [backup, restore] = [succeeded('backup', key), succeeded('restore', key)]
    // `checkErrors` judges a command that failed.
    if (backup === undefined || restore === undefined) continue
    if (!verdict.admits(RESTORE, contacts.whySkipped(restore, runs.get(run) as Run))) continue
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
